// The databases and shares of an application.
import { may } from "../../api/access";
import { writtenAt } from "../../api/app-files";
import { get, getTagged, sendCall, url } from "../../api/client";
import type { Api, App, Database, Volume } from "../../api/types";
import { fileArgument, on, option } from "../../forms/command";
import { action, destructive, type Field, type Values } from "../../forms/model";
import { operation, perform } from "../../forms/operation";
import { t } from "../../i18n";
import { ActionButton } from "../../ui/Actions";
import { Codes, Link, Section } from "../../ui/parts";
import { Table } from "../../ui/Table";
import { changeApp, databaseUserField } from "../app-forms";
import { ENGINES } from "../database-forms";
import { AcceptedLogins } from "./logins";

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

const bindCall = (app: App, database: NonNullable<Api["AppPush"]["databases"]>[number]) =>
  operation("/v1/operations", {
    push: { name: app.name, project: app.project?.id, databases: [database] } satisfies Api["AppPush"],
  });

const bind = (app: App) =>
  action(t("Connect a database"), () => ({
    title: `${t("Connect a database")}: ${app.name}`,
    fields: {
      name: choiceField(t("Database"), "/v1/databases", app, ({ id }) =>
        app.databases.every((it) => it.database.id !== id),
      ),
      user: databaseUserField(),
    },
    command: ({ name, user }) => on("app bind", app, name, option("--db-user", user)),
    preview: ({ name, user }) => bindCall(app, { name, user: user || undefined }),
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
      await perform(bindCall(app, database), context);
    },
  }));

const unbind = (app: App, { database }: Api["AppDatabase"]) =>
  destructive(t("Disconnect"), () => ({
    title: `${t("Disconnect")}: ${database.name}`,
    command: () => on("app unbind", app, database.name),
    requests: () => changeApp(app, { unbind: [database.id] }),
  }));

const mountCall = (app: App, path: string, ...added: Api["AppMount"][]) =>
  changeApp(app, { mounts: [...app.mounts.filter((it) => it.path !== path), ...added] });

/** A change replaces all mounts, so it starts from the present ones. */
async function changeMount(app: App, path: string, ...added: Api["AppMount"][]) {
  const { body, tag } = await getTagged(`/v1/apps/${app.id}`);
  await sendCall({ ...mountCall(body as App, path, ...added), ifMatch: tag });
}

const mountOf = ({ share, path, directory }: Values<"share" | "path" | "directory">) => ({
  share,
  path: path.replace(/^(\/app|\.)\/|\/+$/g, ""),
  directory: directory.replace(/^\/+|\/+$/g, ""),
});

const mount = (app: App) =>
  action(t("Mount a share"), () => ({
    title: `${t("Mount a share")}: ${app.name}`,
    fields: {
      share: choiceField<Volume>(
        t("Share"),
        "/v1/volumes",
        app,
        (it) => !!it.share && it.name !== app.persistent_share,
      ),
      path: { label: t("Path in the application"), placeholder: "documents", apiName: "mounts" },
      directory: { label: t("Path in the share"), optional: true, hint: t("Empty: the whole share.") },
    },
    command: (it) =>
      on("app mount", app, fileArgument(it.path), "--share", it.share, option("--directory", it.directory)),
    preview: (it) => mountCall(app, mountOf(it).path, mountOf(it)),
    async run(it) {
      const added = mountOf(it);
      const hidden = await writtenAt(app, added.path);
      if (hidden)
        throw new Error(
          t("The share would hide files that the application has written: {path}. Choose another path.", {
            path: hidden,
          }),
        );
      return changeMount(app, added.path, added);
    },
  }));

const unmount = (app: App, { path }: Api["AppMount"]) =>
  destructive(t("Unmount"), () => ({
    title: `${t("Unmount")}: ${path}`,
    command: () => on("app unmount", app, fileArgument(path)),
    preview: () => mountCall(app, path),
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
    <AcceptedLogins app={item} />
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
