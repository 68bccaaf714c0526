// Users and their roles.
import { may, projectName, projects } from "../api/access";
import { call, send } from "../api/client";
import type { Api } from "../api/types";
import { on, option } from "../forms/command";
import { deletion, type Place, pathOf } from "../forms/common";
import { editing, setting } from "../forms/edit";
import { action, destructive, type Field, nameField, orNone, selectField, thenOpen } from "../forms/model";
import { textField, wordChoices } from "../forms/settings";
import { t } from "../i18n";
import { word } from "../i18n/words";
import { ActionButton, Actions } from "../ui/Actions";
import { screenOf } from "../ui/kind";
import { Link, Section } from "../ui/parts";
import { Table } from "../ui/Table";

type User = Api["User"];
const USERS: Place = { path: "users", noun: "user" };

export const roleField = (): Field => ({
  ...selectField(t("Role in the project"), wordChoices("reader", "member", "manager"), "member"),
  hint: t("Readers look, members also change, managers also grant roles."),
});
const cityRoleField = (): Field => ({
  ...selectField(t("Role in the city"), wordChoices("auditor", "operator", "admin")),
  hint: t("Auditors read records, operators look after servers, administrators may do everything."),
});
export const anyProjectField = () =>
  selectField(
    t("Project"),
    projects().map(({ id }) => ({ value: id, text: projectName(id) })),
  );
export const newPasswordField = (): Field => ({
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
      project: orNone(anyProjectField()),
      role: roleField(),
      city: orNone(cityRoleField()),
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
    async run({ name, full_name, email, password, project, role, city }) {
      const user = await send<User>("POST", "/v1/users", {
        name,
        full_name,
        email,
        password,
        grants: project ? [{ project, role: role as Api["ProjectRole"] }] : [],
        city_roles: city ? [city as Api["CityRole"]] : [],
      } satisfies Api["UserCreate"]);
      return thenOpen("users", user.id);
    },
  }));

const update = (user: User, body: Api["UserUpdate"]) => send("PATCH", pathOf(USERS, user), body);
export const grantPath = (user: string, project: string) => `/v1/users/${encodeURIComponent(user)}/grants/${project}`;

export const revokeGrant = (user: string, project: string) =>
  may.manage(project) &&
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${user}, ${projectName(project)}`,
    loses: () => t("The user loses the access that this role gives."),
    command: () => ["user", "revoke", user, "--in", projectName(project)],
    run: () => send("DELETE", grantPath(user, project)),
  }));

export const endSessions = (user: Pick<User, "id" | "name">) =>
  destructive(t("End all sessions"), () => ({
    title: `${t("End all sessions")}: ${user.name}`,
    loses: () =>
      `${t("Every login of this user ends, in browsers and in scpctl.")} ${t("The user's API tokens are revoked too.")}`,
    command: () => on("user revoke-tokens", user),
    run: () => send("PATCH", pathOf(USERS, user), { revoke_tokens: true } satisfies Api["UserUpdate"]),
  }));

export const disableTotp = (user: Pick<User, "id" | "name">) =>
  destructive(t("Turn off two-factor login"), () => ({
    title: `${t("Turn off two-factor login")}: ${user.name}`,
    loses: () => t("The password alone is then enough to log in."),
    command: () => on("user totp disable", user),
    run: () => send("DELETE", `${pathOf(USERS, user)}/totp`),
  }));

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
        requests: (changed) => call("PATCH", pathOf(USERS, user), changed),
      }),
    !user.directory &&
      action(t("Set the password"), () => ({
        title: `${t("Set the password")}: ${user.name}`,
        intro: t("Every login of this user ends, and their API tokens are suspended."),
        fields: { password: newPasswordField() },
        command: () => on("user password", user),
        run: ({ password }) =>
          send("PUT", `${pathOf(USERS, user)}/password`, { password } satisfies Api["PasswordSet"]),
      })),
    action(label, () => ({
      title: `${label}: ${user.name}`,
      intro: t("A disabled user cannot log in, and keeps all roles."),
      command: () => on(user.enabled ? "user disable" : "user enable", user),
      run: () => update(user, { enabled: !user.enabled }),
    })),
    endSessions(user),
    !!user.has_totp && disableTotp(user),
    deletion(USERS, user),
  ];
}

function grants(user: User) {
  return [
    action(t("Grant a role in a project"), () => ({
      title: `${t("Grant a role in a project")}: ${user.name}`,
      fields: { project: anyProjectField(), role: roleField() },
      command: ({ project, role }) => on("user grant", user, "--role", role, "--in", projectName(project)),
      run: ({ project, role }) => send("PUT", grantPath(user.id, project), { role }),
    })),
    action(t("Grant a role in the city"), () => ({
      title: `${t("Grant a role in the city")}: ${user.name}`,
      fields: { role: cityRoleField() },
      command: ({ role }) => on("user grant", user, "--city", role),
      run: ({ role }) => update(user, { city_roles: [...new Set([...user.city_roles, role as Api["CityRole"]])] }),
    })),
  ];
}

function Roles({ item }: { item: User }) {
  const revoke = (role: string) =>
    destructive(t("Remove"), () => ({
      title: `${t("Remove")}: ${item.name}, ${word(role)}`,
      loses: () => t("The user loses the access that this role gives."),
      command: () => on("user revoke", item, "--city", role),
      run: () => update(item, { city_roles: item.city_roles.filter((it) => it !== role) }),
    }));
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
              (it) => (
                <ActionButton action={it.project ? revokeGrant(item.name, it.project) : revoke(it.role)} look="small" />
              ),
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
