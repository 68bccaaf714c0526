// The login page. It asks for a code only when the API says that the user has TOTP.
import { useEffect, useState } from "preact/hooks";
import { isLogoutPending, logIn, viewer } from "../api/access";
import { type ApiError, asApiError, get, send, session, unreachable } from "../api/client";
import { SILENCE_MS } from "../api/live";
import type { Api } from "../api/types";
import { t } from "../i18n";
import { store, useStore } from "../store";
import { Problem, Secret } from "../ui/notices";
import { Labelled, PageHeader } from "../ui/parts";
import { Brand, Preferences } from "./Preferences";

/** The user's own change of their password has ended the last session. */
export const isPasswordChanged = store(false);
session.subscribe(() => session.get() && isPasswordChanged.set(false));

function Refusal({ error }: { error: ApiError }) {
  const { code, status } = error.problem;
  const text =
    (code === "login_failed" && t("The user name or the password is wrong.")) ||
    (code === "totp_refused" && t("The code is wrong, or was used already.")) ||
    (status === 429 && t("Too many attempts. Wait a minute and try again."));
  if (code === "totp_required") return null;
  return text ? (
    <p class="notice bad" role="alert">
      {text}
    </p>
  ) : (
    <Problem error={error} />
  );
}

const focus = (element: HTMLElement | null) => element?.focus();

function Providers() {
  const [methods, setMethods] = useState<Api["LoginMethods"]>();
  useEffect(() => {
    // Passwords work without this list.
    get<Api["LoginMethods"]>("/v1/login-methods").then(setMethods, () => {});
  }, []);
  const route = encodeURIComponent(location.hash.slice(1));
  return (
    <>
      {Object.entries(methods?.providers ?? {}).map(([name, origin]) => (
        <a key={name} class="button" href={`${origin}/login/start?directory=${name}&then=${route}`}>
          {t("Log in with {name}", { name })}
        </a>
      ))}
    </>
  );
}

/** The page of `scpctl login --browser`. */
export function LoginApproval({ challenge }: { challenge: string }) {
  const [approved, setApproved] = useState<Api["LoginCode"]>();
  const [error, setError] = useState<ApiError>();
  const approve = () =>
    send<Api["LoginCode"]>("POST", "/v1/session/approve", { challenge }).then(setApproved, (thrown) =>
      setError(asApiError(thrown)),
    );
  return (
    <main class="login">
      <Brand name="Storm Cloud Platform" />
      <div class="card stack">
        <PageHeader title={t("Log in on the command line as {name}", { name: viewer.get()?.me.name ?? "" })} />
        <p>{t("Continue only if you started this login yourself. Never give the code to anybody.")}</p>
        {error && !approved && <Problem error={error} />}
        {approved ? (
          <Secret label={t("Paste this code into your terminal")} value={approved.code} />
        ) : (
          <button type="button" class="primary" onClick={approve}>
            {t("Approve")}
          </button>
        )}
      </div>
    </main>
  );
}

export function Login() {
  const [error, setError] = useState<ApiError>();
  const [needsCode, setNeedsCode] = useState(false);
  const [isBusy, setBusy] = useState(false);
  const isPending = useStore(isLogoutPending);
  const hasNewPassword = useStore(isPasswordChanged);
  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    const data = new FormData(event.currentTarget as HTMLFormElement);
    const field = (name: string) => String(data.get(name) ?? "");
    setBusy(true);
    // A hung server accepts the request, and never answers.
    const silence = setTimeout(() => setError(unreachable()), SILENCE_MS);
    try {
      await logIn({
        user: field("user").trim(),
        password: field("password"),
        code: field("code").replaceAll(" ", "") || undefined,
      });
    } catch (thrown) {
      const refusal = asApiError(thrown);
      setNeedsCode(needsCode || refusal.problem.code === "totp_required");
      setError(refusal);
      setBusy(false);
    }
    clearTimeout(silence);
  };
  return (
    <main class="login">
      <Brand name="Storm Cloud Platform" />
      <form class="card stack" onSubmit={submit}>
        <PageHeader title={t("Log in")} />
        {hasNewPassword && (
          <p class="notice good" role="status">
            {t("Your password is changed, and all your logins have ended. Log in with the new password.")}
          </p>
        )}
        {isPending && (
          <p class="notice warn" role="status">
            {t("You are logged out on this server. The others follow when the city has a quorum again.")}
          </p>
        )}
        <Labelled label={t("User name")}>
          {(id) => <input id={id} name="user" required autocomplete="username" autocapitalize="none" ref={focus} />}
        </Labelled>
        <Labelled label={t("Password")}>
          {(id) => <input id={id} name="password" type="password" required autocomplete="current-password" />}
        </Labelled>
        {needsCode && (
          <Labelled label={t("Code from your authenticator app, or a recovery code")}>
            {(id) => (
              <input id={id} name="code" required autocapitalize="none" autocomplete="one-time-code" ref={focus} />
            )}
          </Labelled>
        )}
        {error && <Refusal error={error} />}
        <button type="submit" class="primary" aria-disabled={isBusy}>
          {t("Log in")}
        </button>
        <Providers />
      </form>
      <Preferences />
      <a class="hint" href="/assets/licenses.txt">
        {t("Third-party licences")}
      </a>
    </main>
  );
}
