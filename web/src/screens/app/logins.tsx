// The database logins that an application has used, and that none of its files state.
import { may } from "../../api/access";
import type { Api, App } from "../../api/types";
import { on } from "../../forms/command";
import { action, destructive } from "../../forms/model";
import { t } from "../../i18n";
import { ActionButton } from "../../ui/Actions";
import { Codes, Section, Time } from "../../ui/parts";
import { Table } from "../../ui/Table";
import { changeApp } from "../app-forms";

const accept = (app: App, { number, user, database }: Api["UnknownLogin"]) =>
  action(t("Accept the login"), () => ({
    title: `${t("Accept the login")}: ${[user, database].filter(Boolean).join(", ")}`,
    manual: "operating/database-logins",
    command: () => on("app login accept", app, String(number)),
    requests: () => changeApp(app, { accept_logins: [number] }),
  }));

const forget = (app: App, name: string) =>
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${name}`,
    manual: "operating/database-logins",
    command: () => on("app login forget", app, name),
    requests: () => changeApp(app, { forget_logins: [name] }),
  }));

export function AcceptedLogins({ app }: { app: App }) {
  const rows = [...new Set([...(app.logins?.users ?? []), ...(app.logins?.names ?? [])])];
  if (rows.length === 0) return null;

  return (
    <Section title={t("Accepted users and database names")}>
      <Table
        label={t("Accepted users and database names")}
        rows={rows}
        columns={[
          [t("Name"), (name) => <Codes of={[name]} />],
          may.change(app) && ["", (name) => <ActionButton action={forget(app, name)} look="small" />],
        ]}
      />
    </Section>
  );
}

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
