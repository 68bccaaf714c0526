// LDAP directories and OpenID providers, and the roles of their groups.

import { projectName, projects } from "../../api/access";
import { call, send } from "../../api/client";
import { useAll } from "../../api/hooks";
import type { Api } from "../../api/types";
import { option, splitList } from "../../forms/command";
import { editing } from "../../forms/edit";
import {
  action,
  advanced,
  destructive,
  type Field,
  nameField,
  orNone,
  readRows,
  rowsField,
  section,
  selectField,
  thenShow,
  type Values,
} from "../../forms/model";
import { authorityField, secretField, switchField, textField, wordChoices } from "../../forms/settings";
import { t } from "../../i18n";
import { Said } from "../../ui/notices";
import { ListPanel, TestResult } from "../../ui/Panel";
import { Codes } from "../../ui/parts";

type Directory = Api["LoginDirectory"];
type Settings = Api["DirectorySettings"];
const directoryPath = (name: string) => `/v1/directories/${encodeURIComponent(name)}`;
const isOpenId = (it: Values) => !!it.urls?.trim().startsWith("https://");
const isLdap = (it: Values) => !isOpenId(it);

const rolesIn = (rows: string) =>
  readRows<"group" | "project" | "role" | "inCity">(rows).map(({ group, project, role, inCity }) =>
    project ? { group, project, role } : { group, role: inCity },
  );

function rolesField(roles: Api["GroupRole"][]): Field {
  const names = projects().map((it) => projectName(it.id));
  const all = [...new Set([...names, ...roles.flatMap((it) => it.project ?? [])])].map((value) => ({
    value,
    text: value,
  }));
  const columns: Record<string, Field> = {
    group: { label: t("Group") },
    project: orNone(selectField(t("Project"), all), t("The whole city")),
    inCity: { ...selectField(t("Role"), wordChoices("auditor", "operator", "admin")), when: (it) => !it.project },
    role: { ...selectField(t("Role"), wordChoices("reader", "member", "manager")), when: (it) => !!it.project },
  };
  const rows = roles.map(
    ({ group, project, role }): Values => (project ? { group, project, role } : { group, inCity: role }),
  );
  return {
    ...rowsField(t("Groups"), t("Add a group"), columns, rows),
    hint: t("Only members of these groups can log in to the console."),
    parse: rolesIn,
  };
}

function fields(now?: Directory) {
  const ldap = (label: string, initial?: string) => advanced({ ...textField(label, initial), when: isLdap });
  return {
    urls: {
      label: "URL",
      parse: splitList,
      initial: now?.urls.join(", "),
      placeholder: "ldaps://dc.town.example",
      hint: t("Up to three LDAP servers, or the https:// issuer of an OpenID provider."),
    },
    account: { label: t("Service account or client ID"), initial: now?.account, placeholder: "cloud@town.example" },
    secret: secretField(t("Password or client secret"), now && t("Empty: unchanged.")),
    ca: { ...authorityField(), initial: now?.ca, hint: "PEM" },
    console_url: {
      label: t("The console's URL"),
      initial: new URL(now?.redirect_uri ?? location.href).origin,
      when: isOpenId,
    },
    has_second_factor: {
      ...switchField(t("The provider requires a second factor"), now?.has_second_factor),
      when: isOpenId,
    },
    groups_claim: advanced({ ...textField(t("Claim with the groups"), now?.groups_claim), when: isOpenId }),
    base: ldap(`Base DN (${t("Users")})`, now?.base),
    group_base: ldap(`Base DN (${t("Groups")})`, now?.group_base),
    user_filter: ldap(t("User filter"), now?.user_filter),
    ...section(t("Roles"), { map: rolesField(now?.roles ?? []) }),
  };
}

const TEXTS = ["account", "console_url", "groups_claim", "base", "group_base", "user_filter"] as const;

const options = (settings: Settings) => [
  settings.urls?.map((one) => option("--url", one)),
  TEXTS.map((key) => settings[key] !== undefined && `--${key.replace("_", "-")}=${settings[key]}`),
  option("--password-file", settings.secret && "password.txt"),
  option("--ca", settings.ca && "ca.pem"),
  settings.has_second_factor !== undefined && `--has-second-factor=${settings.has_second_factor}`,
  settings.unmap?.map((group) => option("--unmap", group)),
  settings.map?.map(({ group, project, role }) => option("--map", `${group}=${project ? `${project}:` : ""}${role}`)),
];

const newSettings = (values: Values): Settings => ({
  ...Object.fromEntries([...TEXTS, "secret", "ca"].map((key) => [key, values[key] || undefined])),
  urls: splitList(values.urls ?? ""),
  has_second_factor: isOpenId(values) ? !!values.has_second_factor : undefined,
  map: rolesIn(values.map ?? ""),
});

const connect = () =>
  action(t("Connect a directory"), () => ({
    title: t("Connect a directory"),
    verb: t("Test and save"),
    manual: "operating/directories",
    fields: { name: nameField(), ...fields() },
    command: (it) => ["directory", "add", it.name, options(newSettings(it))],
    requests: (it) => call("PUT", directoryPath(it.name), newSettings(it)),
  }));

/** The API adds roles, so a changed list first removes the present ones. */
const replacingRoles = (changed: Settings, now: Directory): Settings => ({
  ...changed,
  unmap: changed.map && [...new Set(now.roles.map((it) => it.group))],
});

const edit = ({ name }: Directory) =>
  editing<Directory, Settings>(t("Edit"), {
    title: `${t("Edit")}: ${name}`,
    verb: t("Test and save"),
    manual: "operating/directories",
    page: true,
    read: directoryPath(name),
    fields,
    command: (changed, now) => ["directory", "set", name, options(replacingRoles(changed, now))],
    // An LDAP directory that becomes an OpenID provider has no stored URL of the console.
    requests: (changed, now, { console_url }) =>
      call("PATCH", directoryPath(name), { console_url: changed.urls && console_url, ...replacingRoles(changed, now) }),
  });

const rowActions = (it: Directory) => [
  action(t("Test the connection"), () => ({
    title: `${t("Test the connection")}: ${it.name}`,
    fields: {
      user: !it.redirect_uri && textField(t("User name"), "", t("Also shows this person's groups and roles.")),
    },
    command: ({ user }) => ["directory", "test", it.name, option("--user", user)],
    async run({ user }) {
      const { steps, failure } = await send<Api["DirectoryTest"]>("POST", `${directoryPath(it.name)}/test`, {
        user: user || undefined,
      });
      return thenShow(
        <>
          <ol class="passed-steps">
            {steps.map((step) => (
              <li key={step}>
                <Said text={step} />
              </li>
            ))}
          </ol>
          <TestResult failure={failure} success={t("The test has passed.")} />
        </>,
      );
    },
  })),
  edit(it),
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${it.name}`,
    confirm: () => it.name,
    command: () => ["directory", "remove", it.name],
    requests: () => call("DELETE", directoryPath(it.name)),
  })),
];

export const DirectorySettings = () => (
  <ListPanel
    title={t("Directory")}
    about={t("People log in with their accounts in Active Directory, LDAP or an OpenID provider.")}
    actions={[connect()]}
    from={useAll<Directory>("/v1/directories")}
    columns={[
      [t("Name"), (it) => it.name],
      [
        "URL",
        (it) => (
          <>
            <Codes of={it.urls} />
            {it.redirect_uri && (
              <p class="hint">
                {t("Redirect URI")}: <code>{it.redirect_uri}</code>
              </p>
            )}
          </>
        ),
      ],
      [t("Groups"), (it) => [...new Set(it.roles.map((role) => role.group))].join(", ") || undefined],
      [t("Users"), (it) => it.users],
    ]}
    rowActions={rowActions}
  />
);
