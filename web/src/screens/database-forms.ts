// What can be done with a database.
import { may } from "../api/access";
import { get, send } from "../api/client";
import { city, hasOneServer } from "../api/live";
import type { Api, Database } from "../api/types";
import { gibToMib, inProject, on, option, size } from "../forms/command";
import { lifecycle, type Place, pathOf, showSecret } from "../forms/common";
import {
  action,
  advanced,
  destructive,
  formPassword,
  nameField,
  numberField,
  projectField,
  selectField,
  sizeField,
} from "../forms/model";
import { t } from "../i18n";
import { fromLocalInput, localInput, timeZone } from "../i18n/format";

export const DATABASES: Place = { path: "databases", noun: "db" };
export const ENGINES = [
  { value: "postgres", text: "PostgreSQL" },
  { value: "mysql", text: "MariaDB (MySQL)" },
];
/** How far back a database can be restored. */
export const RETENTION_MS = 7 * 86_400_000;

/** The first backup ends some time after it begins. Only the database's primary knows when. */
const FIRST_BACKUP_MS = 60_000;

export function restorableSince({ created_at, backup }: Database): number {
  const settled = Math.min(Date.parse(created_at) + FIRST_BACKUP_MS, Date.parse(backup?.until ?? created_at));
  return Math.max(settled, Date.now() - RETENTION_MS);
}

export function connectionUrl(database: Database, login: string): string {
  const main = database.databases.includes(database.name) ? database.name : database.databases[0];
  return `${database.engine}://${login}@${database.dns_name}:${database.port}/${main}`;
}

async function create(order: Omit<Api["DatabaseCreate"], "password">) {
  const password = formPassword();
  const database = await send<Database>("POST", "/v1/databases", { ...order, password });
  return showSecret(
    t("Connection URL, with the password"),
    connectionUrl(database, `${database.name}:${password}`),
    "databases",
    database.id,
  );
}

const sizeFields = (it: Pick<Database, "memory_mib" | "storage_mib" | "vcpus" | "wanted_members">) => ({
  memory: sizeField(t("Memory"), it.memory_mib, "memory_mib"),
  storage: sizeField(t("Disk"), it.storage_mib, "storage_mib"),
  vcpus: numberField(t("vCPUs"), it.vcpus, 1),
  members: {
    ...numberField(t("Members"), it.wanted_members, 1, 3),
    hint: t("Each on another server, with these resources."),
  },
});

type Sizes = Record<keyof ReturnType<typeof sizeFields>, string>;
const sizeOptions = (it: Sizes) => [
  "--memory",
  size(gibToMib(it.memory)),
  "--storage",
  size(gibToMib(it.storage)),
  "--vcpus",
  it.vcpus,
  "--members",
  it.members,
];
const sizeBody = (it: Sizes) => ({
  memory_mib: gibToMib(it.memory),
  storage_mib: gibToMib(it.storage),
  vcpus: Number(it.vcpus),
  members: Number(it.members),
});

/** As in a push. On a single server, commits would otherwise wait for a replica for ever. */
const degrades = (it: Sizes) => hasOneServer() && Number(it.members) > 1;

function smallCityNote() {
  if (hasOneServer())
    return t(
      "The city has one server. This database gets its replicas when others join, and also accepts writes without them.",
    );
  const hasTwoServers = city.get()?.status.nodes_total === 2;
  return (
    hasTwoServers &&
    t("The city has two servers. With several members, this database takes no writes while either is off.")
  );
}

export const createDatabase = () =>
  may.write() &&
  action(t("Create a database"), () => ({
    title: t("Create a database"),
    intro: smallCityNote(),
    fields: {
      name: nameField(),
      project: projectField(),
      engine: selectField(t("Engine"), ENGINES),
      ...sizeFields({ memory_mib: 1024, storage_mib: 10_240, vcpus: 1, wanted_members: 3 }),
      locale: advanced({
        label: t("Sort order of text"),
        optional: true,
        hint: t("For example: {example}", { example: "pt-PT" }),
      }),
    },
    command: (it) => [
      "db",
      "create",
      it.name,
      "--engine",
      it.engine,
      sizeOptions(it),
      degrades(it) && "--degrade",
      option("--locale", it.locale),
      inProject(it.project),
    ],
    run: (it) =>
      create({
        name: it.name,
        project: it.project,
        engine: it.engine,
        durability: degrades(it) ? "degrading" : undefined,
        locale: it.locale || undefined,
        ...sizeBody(it),
      }),
  }));

/** When summer time ends, a local time occurs twice. The timeline's moment says which of the two is meant. */
const instant = (local: string, moment?: number) =>
  moment !== undefined && Date.parse(local) === Date.parse(localInput(moment))
    ? new Date(moment).toISOString()
    : fromLocalInput(local);

/** Without a moment: everything that was saved. */
export const restore = (database: Database, moment?: number) =>
  may.change(database) &&
  !!database.backup &&
  action(t("Restore"), () => ({
    title: `${t("Restore")}: ${database.name}`,
    intro: t("This creates a new database with the data of that moment. The present one stays as it is."),
    fields: {
      at: {
        label: `${t("Moment, in your time zone")} (${timeZone()})`,
        type: "datetime-local",
        step: 1,
        min: localInput(Math.max(Date.parse(database.created_at), Date.now() - RETENTION_MS)),
        apiName: "from",
        optional: true,
        initial: moment === undefined ? "" : localInput(moment),
        hint: t("Empty: the last moment that was saved."),
      },
      name: { ...nameField(`${database.name}-restored`), label: t("Name of the new database") },
      members: numberField(t("Members"), database.wanted_members, 1, 3),
    },
    command: (it) =>
      on(
        "db restore",
        database,
        option("--to", instant(it.at, moment)),
        option("--as", it.name),
        "--members",
        it.members,
      ),
    run: (it) =>
      create({
        name: it.name,
        project: database.project?.id,
        engine: database.engine,
        durability: database.durability,
        network: database.network?.id,
        members: Number(it.members),
        from: database.id,
        at: instant(it.at, moment) || undefined,
      }),
  }));

export const changeDatabase = (database: Database, body: Api["DatabaseChange"]) =>
  send("PATCH", pathOf(DATABASES, database), body);

export const backUp = (database: Database) =>
  may.change(database) &&
  action(t("Back up now"), () => ({
    title: `${t("Back up now")}: ${database.name}`,
    command: () => on("db backup", database),
    run: async () => {
      // As in `scpctl db backup`: the empty change puts the city's current time into the status.
      await changeDatabase(database, {});
      const now = Math.min(Date.parse((await get<Api["Status"]>("/v1/status")).time), Date.now() + 60_000);
      const last = Math.max(now, Date.parse(database.backup?.full_at ?? database.created_at));
      return changeDatabase(database, { backup_after: new Date(last + 1).toISOString() });
    },
  }));

async function giveNewPassword(database: Database, user: string) {
  const password = formPassword();
  await changeDatabase(database, { user: { name: user, password } });
  return showSecret(t("Connection URL, with the password"), connectionUrl(database, `${user}:${password}`));
}

export const addUser = (database: Database) =>
  may.change(database) &&
  action(t("Add a user"), () => ({
    title: `${t("Add a user")}: ${database.name}`,
    fields: { user: nameField() },
    command: ({ user }) => on("db user add", database, user),
    async run({ user }) {
      if (database.users.includes(user)) throw new Error(t("{name} exists already.", { name: user }));
      return giveNewPassword(database, user);
    },
  }));

export const replacePassword = (database: Database, user: string) =>
  may.change(database) &&
  destructive(t("New password"), () => ({
    title: `${t("New password")}: ${user}`,
    loses: () => t("Programs that have the present password lose their access."),
    command: () => on("db user password", database, user),
    run: () => giveNewPassword(database, user),
  }));

export const removeUser = (database: Database, user: string) =>
  may.change(database) &&
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${user}`,
    loses: () => t("Programs that log in as this user lose their access. The user's tables stay."),
    command: () => on("db user remove", database, user),
    run: () => changeDatabase(database, { without_user: user }),
  }));

export function databaseActions(database: Database) {
  if (!may.change(database)) return [];
  const reconnect = t("Open connections are closed, and clients have to connect again.");
  return [
    restore(database),
    action(t("Resize"), () => ({
      title: `${t("Resize")}: ${database.name}`,
      intro: t("For other memory or vCPUs the members restart one at a time. The disk can only grow."),
      fields: sizeFields(database),
      command: (it) => on("db resize", database, sizeOptions(it)),
      run: (it) => changeDatabase(database, sizeBody(it)),
    })),
    database.members.length > 1 &&
      action(t("Switch the primary"), () => ({
        title: `${t("Switch the primary")}: ${database.name}`,
        intro: reconnect,
        command: () => on("db switchover", database),
        run: () => send("POST", `${pathOf(DATABASES, database)}/switchover`),
      })),
    action(t("Restart"), () => ({
      title: `${t("Restart")}: ${database.name}`,
      intro: reconnect,
      command: () => on("db restart", database),
      run: () => changeDatabase(database, { restart: true }),
    })),
    ...lifecycle(DATABASES, database),
  ];
}
