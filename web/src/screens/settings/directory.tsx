// LDAP directories and OpenID providers, and the roles of their groups.
import { projectName, projects } from "../../api/access";
import { send } from "../../api/client";
import { useAll } from "../../api/hooks";
import type { Api } from "../../api/types";
import { option, splitList } from "../../forms/command";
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
const directoryPath = (name: string) => `/v1/directories/${encodeURIComponent(name)}`;
const isOpenId = (it: Values) => !!it.urls?.trim().startsWith("https://");
const isLdap = (it: Values) => !isOpenId(it);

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
  };
}

function fields(now?: Directory) {
  const ldap = (label: string, initial?: string) => advanced({ ...textField(label, initial), when: isLdap });
  return {
    name: !now && nameField(),
    urls: {
      label: "URL",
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

const rolesIn = (rows: string) =>
  readRows<"group" | "project" | "role" | "inCity">(rows).map((it) => ({
    group: it.group,
    project: it.project || undefined,
    role: it.role || it.inCity,
  }));
const TEXTS = ["account", "console_url", "groups_claim", "base", "group_base", "user_filter"] as const;

function edit(label: string, now?: Directory) {
  const unmap = [...new Set(now?.roles.map((it) => it.group))];
  return action(label, () => ({
    title: now ? `${label}: ${now.name}` : label,
    verb: t("Test and save"),
    manual: "operating/directories",
    fields: fields(now),
    command: (it) => [
      ["directory", now ? ["set", now.name] : ["add", it.name], splitList(it.urls).map((one) => option("--url", one))],
      TEXTS.map((key) => option(`--${key.replace("_", "-")}`, it[key])),
      [option("--password-file", it.secret && "password.txt"), option("--ca", it.ca && "ca.pem")],
      isOpenId(it) && `--has-second-factor=${!!it.has_second_factor}`,
      unmap.map((group) => option("--unmap", group)),
      rolesIn(it.map).map(({ group, project, role }) =>
        option("--map", `${group}=${project ? `${project}:` : ""}${role}`),
      ),
    ],
    run: ({ name, ...it }) =>
      send(now ? "PATCH" : "PUT", directoryPath(now?.name ?? name), {
        ...it,
        urls: splitList(it.urls),
        secret: it.secret || undefined,
        has_second_factor: !!it.has_second_factor,
        map: rolesIn(it.map),
        unmap,
      } satisfies Api["DirectorySettings"]),
  }));
}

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
  edit(t("Edit"), it),
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${it.name}`,
    loses: () => t("Its users are disabled, and lose their sessions and API tokens."),
    confirm: () => it.name,
    command: () => ["directory", "remove", it.name],
    run: () => send("DELETE", directoryPath(it.name)),
  })),
];

export const DirectorySettings = () => (
  <ListPanel
    title={t("Directory")}
    about={t("People log in with their accounts in Active Directory, LDAP or an OpenID provider.")}
    actions={[edit(t("Connect a directory"))]}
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
