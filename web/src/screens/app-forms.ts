// What can be done with an application.
import { may } from "../api/access";
import { send } from "../api/client";
import type { Api, App } from "../api/types";
import { on, option, size } from "../forms/command";
import { lifecycle, type Place, pathOf } from "../forms/common";
import { action, destructive, type Field, numberField, thenShow } from "../forms/model";
import { operate, report } from "../forms/operation";
import { t } from "../i18n";
import { href } from "../route";
import { accessFields, accessOptions, accessRule } from "./app/access";

export const APPS: Place = { path: "apps", noun: "app" };

export const changeApp = (app: App, body: Api["AppChange"]) => send("PATCH", pathOf(APPS, app), body);

const RUNTIMES: Record<string, string> = { php: "PHP", python: "Python", node: "Node.js", java: "Java" };
export const runtimeName = (id?: string | null) => (id === "oci" ? t("Container") : (RUNTIMES[id ?? ""] ?? id));

export const filesKept = (isPersistent: boolean) =>
  isPersistent ? t("All are kept (persistent)") : t("Kept only in shared directories");

const scale = (app: App) =>
  action(t("Scale"), () => ({
    title: `${t("Scale")}: ${app.name}`,
    intro: t("Between the two numbers, the number of instances follows the load."),
    fields: {
      min_instances: numberField(t("Fewest instances"), app.min_instances, 1),
      max_instances: { ...numberField(t("Most instances"), app.max_instances, 1), apiName: "instances" },
      memory_mib: numberField(`${t("Memory of each instance")} (MiB)`, app.memory_mib, 1),
    },
    command: ({ min_instances: min, max_instances: max, memory_mib }) =>
      on(
        "app scale",
        app,
        "--instances",
        min === max ? min : `${min}-${max}`,
        Number(memory_mib) !== app.memory_mib && ["--memory", size(Number(memory_mib))],
      ),
    run: (it) =>
      changeApp(app, {
        min_instances: Number(it.min_instances),
        max_instances: Number(it.max_instances),
        memory_mib: Number(it.memory_mib) === app.memory_mib ? undefined : Number(it.memory_mib),
      }),
  }));

export const restrict = (app: App) =>
  may.change(app) &&
  action(t("Change the access"), () => ({
    title: `${t("Change the access")}: ${app.name}`,
    verb: t("Save"),
    manual: "operating/staff-only",
    fields: accessFields(app.staff_only),
    command: (it) =>
      on("app set", app, (!!app.staff_only || it.access !== "staff") && "--no-staff-only", accessOptions(it)),
    run: (it) => changeApp(app, { staff_only: accessRule(it) }),
  }));

function simple(app: App, label: string, verb: string, body: Api["AppChange"], intro?: string) {
  return action(label, () => ({
    title: `${label}: ${app.name}`,
    intro,
    command: () => on(`app ${verb}`, app),
    run: () => changeApp(app, body),
  }));
}

export function appActions(app: App) {
  if (!may.change(app)) return [];
  const isStopped = app.phase === "stopped" || app.phase === "stopping";
  const restart = app.persistent_share
    ? t("Visitors wait while it restarts.")
    : t("New instances start before the old ones stop.");
  return [
    isStopped && simple(app, t("Start"), "start", { running: true }),
    { label: t("Deploy a new release"), href: href("apps", "deploy", app.id) },
    scale(app),
    restrict(app),
    !isStopped && simple(app, t("Restart"), "restart", { restart: true }, restart),
    !isStopped &&
      simple(app, t("Stop"), "stop", { running: false }, t("Visitors get an error page until you start it again.")),
    ...lifecycle(APPS, app),
  ];
}

export const rollBack = (app: App, { number, phase }: Api["AppRelease"]) =>
  may.change(app) &&
  phase === "retired" &&
  action(t("Roll back"), () => ({
    title: t("Roll back to release {number}", { number }),
    intro: t("Its package and variables become a new release. Databases and shares keep their present contents."),
    command: () => on("app rollback", app, String(number)),
    run: () => changeApp(app, { rollback: number }),
  }));

export const rollBackWithData = (app: App, { number, phase }: Api["AppRelease"]) =>
  may.change(app) &&
  phase === "retired" &&
  !!app.persistent_share &&
  // Only another package causes a snapshot.
  app.releases
    .find((it) => it.number > number && (it.phase !== "failed" || it.changes.includes("package")))
    ?.changes.includes("package") &&
  destructive(t("Roll back with data"), () => ({
    title: t("Roll back to release {number}", { number }),
    manual: "operating/app-files/rollback-with-data",
    loses: () =>
      t(
        "The application stops, and returns to its files and databases from the moment when this release was replaced. The newer data stays in a snapshot and in the former databases.",
      ),
    confirm: () => app.name,
    command: () => on("app rollback", app, String(number), "--with-data"),
    async run(_, context) {
      const { notes } = await operate(`/v1/apps/${app.id}/revert`, { release: number }, context);
      return thenShow(report(t("The data is restored, and the release is starting."), notes));
    },
  }));

export const addRoute = (app: App) =>
  may.change(app) &&
  action(t("Add a route"), () => ({
    title: `${t("Add a route")}: ${app.name}`,
    intro: t("The host name has to resolve to {addresses}.", { addresses: app.router_addresses.join(", ") }),
    fields: {
      route: {
        label: t("Host name"),
        apiName: "add_routes",
        hint: t("For example: {example}", { example: "www.example.org" }),
      },
    },
    command: ({ route }) => on("app route add", app, route),
    run: ({ route }) => changeApp(app, { add_routes: [route] }),
  }));

export const removeRoute = (app: App, route: string) =>
  may.change(app) &&
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${route}`,
    loses: () => t("Visitors no longer reach the application at this address."),
    command: () => on("app route remove", app, route),
    run: () => changeApp(app, { remove_routes: [route] }),
  }));

export const setVariable = (app: App) =>
  may.change(app) &&
  action(t("Set a variable"), () => ({
    title: `${t("Set a variable")}: ${app.name}`,
    intro: t("This creates a new release."),
    fields: { key: { label: t("Name") }, value: { label: t("Value"), optional: true } },
    command: ({ key, value }) => on("app env", app, option("--set", `${key}=${value}`)),
    run: ({ key, value }) => changeApp(app, { env: { [key]: value } }),
  }));

export const removeVariable = (app: App, key: string) =>
  may.change(app) &&
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${key}`,
    loses: () => t("A new release starts without this variable."),
    command: () => on("app env", app, option("--unset", key)),
    run: () => changeApp(app, { env: { [key]: null } }),
  }));

export const databaseUserField = (): Field => ({
  label: t("Database user"),
  optional: true,
  hint: t(
    "A user or role from the dump has only its grants. Empty: the rights of the login in the application's files, or else all rights (--db-user).",
  ),
});
