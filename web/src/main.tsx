// The console's entry point.
import { render } from "preact";
import { enrolling, resumeSession } from "./api/access";
import { session } from "./api/client";
import { openForm } from "./forms/model";
import { chosenLanguage, language, loadLanguage, t } from "./i18n";
import { Manual } from "./manual";
import { route } from "./route";
import { Enrolment } from "./shell/Enrolment";
import { Login, LoginApproval } from "./shell/Login";
import { theme } from "./shell/Preferences";
import { Shell } from "./shell/Shell";
import { useStore } from "./store";
import { lazy } from "./ui/lazy";

/** The listener of `scpctl setup` marks the page. It has no API and no sessions. */
const isSetup = "setup" in document.body.dataset;
const Setup = lazy(async () => (await import("./setup/Setup")).Setup);

function Console() {
  const { code } = useStore(language);
  const user = useStore(enrolling);
  const [page, challenge] = useStore(route);
  const isLoggedIn = !!useStore(session);
  if (page === "manual" && (!isLoggedIn || user))
    return (
      <main class="public-manual">
        <a href="#/">{t("Log in")}</a>
        <Manual rest={route.get().slice(1)} />
      </main>
    );
  if (isSetup) return <Setup language={code} />;
  if (!isLoggedIn) return <Login key={code} />;
  if (!user && page === "approve-login") return <LoginApproval key={challenge} challenge={challenge ?? ""} />;
  return user ? <Enrolment key={code} user={user} /> : <Shell key={code} />;
}

const prefersDark = matchMedia("(prefers-color-scheme: dark)");

function applyTheme() {
  document.documentElement.dataset.theme = theme.get() || (prefersDark.matches ? "dark" : "light");
}

applyTheme();
theme.subscribe(applyTheme);
prefersDark.addEventListener("change", applyTheme);
chosenLanguage.subscribe(loadLanguage);
session.subscribe(() => openForm.set(undefined));
// Without its catalog the console is English, and without a session it shows the login page.
await Promise.allSettled([loadLanguage(), isSetup || resumeSession()]);
render(<Console />, document.getElementById("root") ?? document.body);
