// The only page of a login without a second factor, in a city that requires one.
import { logOut } from "../api/access";
import { session } from "../api/client";
import { FormDialog } from "../forms/Dialog";
import { t } from "../i18n";
import { enableTotp } from "../screens/account";
import { Actions } from "../ui/Actions";
import { PageHeader } from "../ui/parts";
import { Brand, Preferences } from "./Preferences";

export function Enrolment({ user }: { user: string }) {
  return (
    <main class="login">
      <Brand name="Storm Cloud Platform" />
      <div class="card stack">
        <PageHeader title={t("Two-factor login")} />
        <p>{t("This city requires two-factor login. Turn it on, then log out and log in with a code.")}</p>
        <Actions of={[enableTotp(`/v1/users/${user}`)]} />
        <button type="button" onClick={() => logOut().catch(() => session.set(undefined))}>
          {t("Log out")}
        </button>
      </div>
      <Preferences />
      <FormDialog />
    </main>
  );
}
