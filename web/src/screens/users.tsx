// Users and their roles.

import { may, projectName, projects, viewer } from "../api/access";
import { call, session } from "../api/client";
import type { Api } from "../api/types";
import { on, option } from "../forms/command";
import { deletion, labelling, type Place, pathOf } from "../forms/common";
import { editing, setting } from "../forms/edit";
import { action, destructive, type Field, nameField, orNone, selectField, thenOpen } from "../forms/model";
import { switchField, textField, wordChoices } from "../forms/settings";
import { t } from "../i18n";
import { word } from "../i18n/words";
import { isPasswordChanged } from "../shell/Login";
import { ActionButton, Actions } from "../ui/Actions";
import { screenOf } from "../ui/kind";
import { Link, Section } from "../ui/parts";
import { Table } from "../ui/Table";

type User = Api["User"];
type Person = Pick<User, "id" | "name">;
const USERS: Place = { path: "users", noun: "user" };

export const roleField = (): Field => ({
  ...selectField(t("Role in the project"), wordChoices("reader", "member", "manager"), "member"),
  hint: t("Readers look, members also change, managers also grant roles."),
});
const CITY_ROLES = ["auditor", "operator", "admin"] as const;
const aboutCityRoles = () =>
  t("Auditors read records, operators look after servers, administrators may do everything.");
export const anyProjectField = () =>
  selectField(
    t("Project"),
    projects().map(({ id }) => ({ value: id, text: projectName(id) })),
  );
export const currentPasswordField = (): Field => ({
  label: t("Current password"),
  type: "password",
  autocomplete: "current-password",
});
const newPasswordField = (): Field => ({
  label: t("New password"),
  type: "password",
  autocomplete: "new-password",
  hint: t("At least 15 characters. A sentence works well."),
});

export const createUser = () =>
  may.administer() &&
  action(t("Add a user"), () => ({
    title: t("Add a user"),
    fields: {
      name: nameField(),
      full_name: { label: t("Full name"), optional: true },
      email: { label: t("Mail address"), optional: true },
      password: newPasswordField(),
      project: { ...orNone(anyProjectField()), apiName: "grants" },
      role: { ...roleField(), when: (it) => !!it.project },
      city: { ...orNone(selectField(t("Role in the city"), wordChoices(...CITY_ROLES))), hint: aboutCityRoles() },
    },
    command: (it) => [
      "user",
      "create",
      it.name,
      option("--full-name", it.full_name),
      option("--email", it.email),
      option("--grant", it.project && `${projectName(it.project)}=${it.role}`),
      option("--city", it.city),
    ],
    requests: ({ name, full_name, email, password, project, role, city }) =>
      call("POST", "/v1/users", {
        name,
        full_name,
        email,
        password,
        grants: project ? [{ project, role: role as Api["ProjectRole"] }] : [],
        city_roles: city ? [city as Api["CityRole"]] : [],
      } satisfies Api["UserCreate"]),
    done: (made: User) => thenOpen("users", made.id),
  }));

const update = (user: Person, body: Api["UserUpdate"]) => call("PATCH", pathOf(USERS, user), body);
export const grantPath = (user: string, project: string) => `/v1/users/${encodeURIComponent(user)}/grants/${project}`;

export const revokeGrant = (user: string, project: string) =>
  may.manage(project) &&
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${user}, ${projectName(project)}`,
    command: () => ["user", "revoke", user, "--in", projectName(project)],
    requests: () => call("DELETE", grantPath(user, project)),
  }));

export const endSessions = (user: Person) =>
  destructive(t("End all sessions"), () => ({
    title: `${t("End all sessions")}: ${user.name}`,
    command: () => on("user revoke-tokens", user),
    requests: () => update(user, { revoke_tokens: true }),
  }));

export const disableTotp = (user: Person) =>
  destructive(t("Turn off two-factor login"), () => ({
    title: `${t("Turn off two-factor login")}: ${user.name}`,
    command: () => on("user totp disable", user),
    requests: () => call("DELETE", `${pathOf(USERS, user)}/totp`),
  }));

export function setPassword(user: Person) {
  const isOwn = user.id === viewer.get()?.me.user;
  return action(t("Set the password"), () => ({
    title: `${t("Set the password")}: ${user.name}`,
    fields: { current_password: isOwn && currentPasswordField(), password: newPasswordField() },
    // A form with the present password has no preview.
    warning: () => isOwn && t("Every login of this user ends, in browsers and in scpctl."),
    command: () => ["user", "password", !isOwn && user.name],
    requests: ({ current_password, password }) =>
      call("PUT", `${pathOf(USERS, user)}/password`, {
        current_password: current_password || undefined,
        password,
      } satisfies Api["PasswordSet"]),
    done() {
      if (!isOwn) return undefined;
      isPasswordChanged.set(true);
      session.set(undefined);
      return undefined;
    },
  }));
}

function actions(user: User) {
  if (!may.administer()) return [];
  const label = user.enabled ? t("Disable") : t("Enable");
  return [
    !user.directory &&
      editing<User, Api["UserUpdate"]>(t("Edit"), {
        title: `${t("Edit")}: ${user.name}`,
        read: pathOf(USERS, user),
        fields: (now) => ({
          full_name: setting("--full-name=%", textField(t("Full name"), now.full_name)),
          email: setting("--email=%", textField(t("Mail address"), now.email)),
        }),
        command: on("user set", user),
        requests: (changed) => update(user, changed),
      }),
    !user.directory && setPassword(user),
    action(label, () => ({
      title: `${label}: ${user.name}`,
      command: () => on(user.enabled ? "user disable" : "user enable", user),
      requests: () => update(user, { enabled: !user.enabled }),
    })),
    endSessions(user),
    !!user.has_totp && disableTotp(user),
    labelling(USERS, user),
    deletion(USERS, user),
  ];
}

function grants(user: User) {
  return [
    action(t("Grant a role in a project"), () => ({
      title: `${t("Grant a role in a project")}: ${user.name}`,
      fields: { project: anyProjectField(), role: roleField() },
      command: ({ project, role }) => on("user grant", user, "--role", role, "--in", projectName(project)),
      requests: ({ project, role }) => call("PUT", grantPath(user.id, project), { role }),
    })),
    editing<User, Record<Api["CityRole"], boolean>>(t("Change the roles in the city"), {
      title: `${t("Change the roles in the city")}: ${user.name}`,
      intro: aboutCityRoles(),
      read: pathOf(USERS, user),
      fields: (now) =>
        Object.fromEntries(CITY_ROLES.map((role) => [role, switchField(word(role), now.city_roles.includes(role))])),
      command(changed) {
        const [role, another] = CITY_ROLES.filter((it) => it in changed);
        return !!role && !another && on(changed[role] ? "user grant" : "user revoke", user, "--city", role);
      },
      requests: (_changed, _now, all) => update(user, { city_roles: CITY_ROLES.filter((role) => all[role]) }),
    }),
  ];
}

function Roles({ item }: { item: User }) {
  const rows: { role: string; project?: string }[] = [...item.city_roles.map((role) => ({ role })), ...item.grants];
  return (
    <Section title={t("Roles")} aside={may.administer() && !item.directory && <Actions of={grants(item)} />}>
      <Table
        label={t("Roles")}
        rows={rows}
        columns={[
          [t("Role"), (it) => word(it.role)],
          [
            t("Project"),
            ({ project }) =>
              project ? <Link to="projects" item={{ id: project, name: projectName(project) }} /> : t("The whole city"),
          ],
          may.administer() &&
            !item.directory && [
              "",
              (it) => <ActionButton action={!!it.project && revokeGrant(item.name, it.project)} look="small" />,
            ],
        ]}
      />
    </Section>
  );
}

export const rolesOf = (user: Pick<User, "city_roles" | "grants">) =>
  [...user.city_roles.map(word), ...user.grants.map((it) => `${word(it.role)} (${projectName(it.project)})`)].join(
    ", ",
  ) || undefined;
const totp = (user: User) => (user.has_totp ? t("Yes") : t("No"));

export const users = screenOf<User>({
  ...USERS,
  title: "Users",
  about: "Give each colleague a login, and a role in a project.",
  owner: "city",
  phase: (it) => (it.enabled ? "enabled" : "disabled"),
  create: createUser,
  actions,
  columns: () => [
    [t("Full name"), (it) => it.full_name || undefined, (it) => it.full_name],
    [t("Mail address"), (it) => it.email || undefined, (it) => it.email],
    [t("Roles"), rolesOf],
    [t("Two-factor login"), totp],
  ],
  facts: (it) => [
    [t("Full name"), it.full_name],
    [t("Mail address"), it.email],
    [t("Directory"), it.directory],
    [t("Two-factor login"), totp(it)],
  ],
  Summary: Roles,
});
