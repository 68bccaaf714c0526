// The databases and shares of an application.
import { may } from "../../api/access";
import { writtenAt } from "../../api/app-files";
import { get, url } from "../../api/client";
import type { Api, App, Database, Volume } from "../../api/types";
import { fileArgument, on, option } from "../../forms/command";
import { action, destructive, type Field } from "../../forms/model";
import { operate } from "../../forms/operation";
import { t } from "../../i18n";
import { ActionButton } from "../../ui/Actions";
import { Codes, Link, Section } from "../../ui/parts";
import { Table } from "../../ui/Table";
import { changeApp, databaseUserField } from "../app-forms";
import { ENGINES } from "../database-forms";

const choiceField = <T extends Api["Reference"]>(
  label: string,
  path: string,
  app: App,
  keep: (item: T) => boolean,
): Field => ({
  label,
  type: "select",
  source: {
    path: () => url(path, { project: app.project?.id }),
    choice: (it: T) => keep(it) && { value: it.name, text: it.name },
    empty: t("The project has none to add. Create one first."),
  },
});

const bind = (app: App) =>
  action(t("Connect a database"), () => ({
    title: `${t("Connect a database")}: ${app.name}`,
    intro: `${t("It replaces a connected database of the same engine, whose data stays.")} ${t("This creates a new release.")}`,
    fields: {
      name: choiceField(t("Database"), "/v1/databases", app, ({ id }) =>
        app.databases.every((it) => it.database.id !== id),
      ),
      user: databaseUserField(),
    },
    command: ({ name, user }) => on("app bind", app, name, option("--db-user", user)),
    async run({ name, user }, context) {
      const project = app.project?.id;
      const { engine, databases } = await get<Database>(url(`/v1/databases/${name}`, { project }));
      // A restored copy takes its original's place with the same options.
      const old = app.databases.find((it) => it.engine === engine);
      const any_login = old?.any_login;
      const database = {
        name,
        user: user || undefined,
        any_login,
        scheme: old?.scheme,
        schema: databases.find((it) => it === old?.schema),
      };
      const push = { name: app.name, project, databases: [database] } satisfies Api["AppPush"];
      await operate("/v1/operations", { push }, context);
    },
  }));

const unbind = (app: App, { database }: Api["AppDatabase"]) =>
  destructive(t("Disconnect"), () => ({
    title: `${t("Disconnect")}: ${database.name}`,
    loses: () => t("A new release starts without access to this data. The data stays."),
    command: () => on("app unbind", app, database.name),
    run: () => changeApp(app, { unbind: [database.id] }),
  }));

/** A change replaces all mounts, so it starts from the present ones. */
async function changeMount(app: App, path: string, ...added: Api["AppMount"][]) {
  const { mounts } = await get<App>(`/v1/apps/${app.id}`);
  await changeApp(app, { mounts: [...mounts.filter((it) => it.path !== path), ...added] });
}

const mount = (app: App) =>
  action(t("Mount a share"), () => ({
    title: `${t("Mount a share")}: ${app.name}`,
    intro: t("This creates a new release."),
    fields: {
      share: choiceField<Volume>(
        t("Share"),
        "/v1/volumes",
        app,
        (it) => !!it.share && it.name !== app.persistent_share,
      ),
      path: { label: t("Path in the application"), placeholder: "documents" },
      directory: { label: t("Path in the share"), optional: true, hint: t("Empty: the whole share.") },
    },
    command: (it) =>
      on("app mount", app, fileArgument(it.path), "--share", it.share, option("--directory", it.directory)),
    async run({ share, ...it }) {
      const path = it.path.replace(/^(\/app|\.)\/|\/+$/g, "");
      const hidden = await writtenAt(app, path);
      if (hidden)
        throw new Error(
          t("The share would hide files that the application has written: {path}. Choose another path.", {
            path: hidden,
          }),
        );
      return changeMount(app, path, { path, share, directory: it.directory.replace(/^\/+|\/+$/g, "") });
    },
  }));

const unmount = (app: App, { path }: Api["AppMount"]) =>
  destructive(t("Unmount"), () => ({
    title: `${t("Unmount")}: ${path}`,
    loses: () => t("A new release starts without access to this data. The data stays."),
    command: () => on("app unmount", app, fileArgument(path)),
    run: () => changeMount(app, path),
  }));

export const Data = ({ item }: { item: App }) => (
  <>
    <Section title={t("Databases")} aside={<ActionButton action={may.change(item) && bind(item)} />}>
      <Table
        label={t("Databases")}
        rows={item.databases}
        columns={[
          [t("Name"), (it) => <Link to="databases" item={it.database} />],
          [t("Engine"), (it) => ENGINES.find((engine) => engine.value === it.engine)?.text],
          [t("Database"), (it) => <Codes of={[it.schema]} />],
          [t("User"), (it) => <Codes of={[it.user]} />],
          may.change(item) && ["", (it) => <ActionButton action={unbind(item, it)} look="small" />],
        ]}
      />
    </Section>
    <Section title={t("Shares")} aside={<ActionButton action={may.change(item) && mount(item)} />}>
      {item.persistent_share && (
        <p class="muted">
          {t("All other files that the application writes are kept on the share {name}.", {
            name: item.persistent_share,
          })}
        </p>
      )}
      <Table
        label={t("Shares")}
        rows={item.mounts}
        columns={[
          [t("Path in the application"), (it) => <Codes of={[it.path]} />],
          [t("Share"), (it) => it.share],
          [t("Path in the share"), (it) => <Codes of={[`/${it.directory ?? ""}`]} />],
          may.change(item) && ["", (it) => <ActionButton action={unmount(item, it)} look="small" />],
        ]}
      />
    </Section>
  </>
);
