// The database logins that an application has used, and that none of its files state.
import { may } from "../../api/access";
import type { Api, App } from "../../api/types";
import { on } from "../../forms/command";
import { action } from "../../forms/model";
import { t } from "../../i18n";
import { ActionButton } from "../../ui/Actions";
import { Codes, Section, Time } from "../../ui/parts";
import { Table } from "../../ui/Table";
import { changeApp } from "../app-forms";

const accept = (app: App, { number, user, database }: Api["UnknownLogin"]) =>
  action(t("Accept the login"), () => ({
    title: `${t("Accept the login")}: ${[user, database].filter(Boolean).join(", ")}`,
    intro: (
      <p class="notice warn">
        {t(
          "This login will reach the live data. A visitor's wrong password is listed too, so accept only the application's own.",
        )}
      </p>
    ),
    manual: "operating/database-logins",
    command: () => on("app login accept", app, String(number)),
    run: () => changeApp(app, { accept_logins: [number] }),
  }));

export function UnknownLogins({ app }: { app: App }) {
  const rows = app.logins?.unknown ?? [];
  if (rows.length === 0) return null;

  return (
    <Section title={t("Unknown database logins")}>
      <Table
        label={t("Unknown database logins")}
        rows={rows}
        columns={[
          [t("User"), (it) => <Codes of={[it.user]} />],
          [t("Database"), (it) => <Codes of={[it.database]} />],
          [t("Time"), (it) => <Time time={it.at} />],
          may.change(app) && ["", (it) => <ActionButton action={accept(app, it)} look="small" />],
        ]}
      />
    </Section>
  );
}
