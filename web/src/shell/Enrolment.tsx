// The only page of a login without a second factor, in a city that requires one.

import { logOut } from "../api/access";
import { session } from "../api/client";
import { useGet } from "../api/hooks";
import type { Api } from "../api/types";
import { FormDialog } from "../forms/Dialog";
import { t } from "../i18n";
import { enableTotp } from "../screens/account";
import { Actions } from "../ui/Actions";
import { Loaded } from "../ui/notices";
import { PageHeader } from "../ui/parts";
import { Brand, Preferences } from "./Preferences";

/** The page stays until the user leaves it, because its dialog shows the recovery codes. */
function NextStep({ me, user }: { me: Api["Whoami"]; user: string }) {
  if (!me.needs_second_factor)
    return (
      <>
        {me.has_totp && <p class="notice good">{t("Two-factor login is on.")}</p>}
        <button type="button" class="primary" onClick={() => location.reload()}>
          {t("Continue")}
        </button>
      </>
    );
  if (me.has_totp)
    return <p class="notice good">{`${t("Two-factor login is on.")} ${t("Log out, and log in with a code.")}`}</p>;
  return (
    <>
      <p>{t("This city requires two-factor login. Turn it on to continue.")}</p>
      <Actions of={[enableTotp(`/v1/users/${user}`)]} />
    </>
  );
}

export function Enrolment({ user }: { user: string }) {
  return (
    <main class="login">
      <Brand name="Storm Cloud Platform" />
      <div class="card stack">
        <PageHeader title={t("Two-factor login")} />
        <Loaded from={useGet<Api["Whoami"]>("/v1/whoami")}>{(me) => <NextStep me={me} user={user} />}</Loaded>
        <button type="button" onClick={() => logOut().catch(() => session.set(undefined))}>
          {t("Log out")}
        </button>
      </div>
      <Preferences />
      <FormDialog />
    </main>
  );
}
