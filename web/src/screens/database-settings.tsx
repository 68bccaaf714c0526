// A database's version, engine settings and extensions.
import { may } from "../api/access";
import { call } from "../api/client";
import { useGet } from "../api/hooks";
import type { Api, Database } from "../api/types";
import { on } from "../forms/command";
import { editing } from "../forms/edit";
import { action, checkboxField, destructive, selectField } from "../forms/model";
import { t } from "../i18n";
import { ActionButton, Actions } from "../ui/Actions";
import { Loaded, Said } from "../ui/notices";
import { Codes, Facts, Phase, Section } from "../ui/parts";
import { Table } from "../ui/Table";
import { changeDatabase, RETENTION_MS } from "./database-forms";

const choicesOf = (names: string[]) => names.map((value) => ({ value, text: value }));
const startUpgrade = (database: Database, body: Api["DatabaseUpgradeRequest"]) =>
  call("POST", `/v1/databases/${database.id}/upgrade`, body);

function versionActions(database: Database) {
  const { later_versions: later = [], upgrade } = database;
  const former = database.former_versions?.at(-1);
  if (!may.change(database) || (upgrade && !["done", "failed"].includes(upgrade.phase))) return [];
  return [
    later.length > 0 &&
      action(t("Upgrade the engine"), () => ({
        title: `${t("Upgrade the engine")}: ${database.name}`,
        manual: "operating/databases/major-upgrades",
        fields: { to: selectField(t("Version"), choicesOf(later)) },
        command: ({ to }) => on("db upgrade", database, "--to", to),
        requests: ({ to }) => startUpgrade(database, { to }),
      })),
    former &&
      former.version === upgrade?.from &&
      upgrade.to === database.version &&
      Date.now() - Date.parse(former.until) < RETENTION_MS &&
      destructive(t("Revert the upgrade"), () => ({
        title: `${t("Revert the upgrade")}: ${database.name}`,
        confirm: () => database.name,
        command: () => on("db upgrade", database, "--revert", "--yes"),
        requests: () => startUpgrade(database, { revert: true }),
      })),
  ];
}

const edit = (database: Database, { name, ...setting }: Api["DatabaseSetting"]) =>
  editing<Database, { value: string; reset: boolean }>(t("Edit"), {
    title: `${t("Edit")}: ${name}`,
    intro: (
      <p>
        {t("Valid values")}: <Said text={setting.valid} />
      </p>
    ),
    read: `/v1/databases/${database.id}`,
    fields: ({ settings }) => ({
      // Only sql_mode can be empty, which turns all its checks off.
      value: {
        label: t("Value"),
        initial: settings?.[name] ?? (setting.default.includes(" ") ? "" : setting.default),
        optional: true,
        apiName: `settings.${name}`,
        when: (it) => !it.reset,
      },
      reset: settings?.[name] !== undefined && checkboxField(t("Use the default")),
    }),
    command: ({ value, reset }) =>
      reset ? on("db unset", database, name) : on("db set", database, `${name}=${value}`),
    requests: ({ value = null }) => changeDatabase(database, { settings: { [name]: value } }),
  });

function Extensions({ item }: { item: Database }) {
  const allowed = useGet<Api["DatabaseExtensions"]>("/v1/database-extensions", "once").data;
  const offered = [...(allowed?.built_in ?? []), ...(allowed?.added ?? [])].filter(
    (it) => !item.extensions?.includes(it),
  );
  const add = action(t("Add an extension"), () => ({
    title: `${t("Add an extension")}: ${item.name}`,
    fields: { extension: selectField(t("Name"), choicesOf(offered.sort())) },
    command: ({ extension }) => on("db extension", item, extension),
    requests: ({ extension }) => changeDatabase(item, { extension }),
  }));
  const remove = (name: string) =>
    action(t("Remove"), () => ({
      title: `${t("Remove")}: ${name}`,
      command: () => on("db extension", item, name, "--remove"),
      requests: () => changeDatabase(item, { without_extension: name }),
    }));
  return (
    <Section title={t("Extensions")} aside={<ActionButton action={may.change(item) && offered.length > 0 && add} />}>
      <Table
        label={t("Extensions")}
        rows={item.extensions ?? []}
        columns={[
          [t("Name"), (it) => it],
          may.change(item) && ["", (it) => <ActionButton action={remove(it)} look="small" />],
        ]}
      />
    </Section>
  );
}

export function Settings({ item }: { item: Database }) {
  const { upgrade } = item;
  const phase = upgrade?.phase === "done" ? "succeeded" : upgrade?.phase === "failed" ? "failed" : "upgrading";
  return (
    <>
      <Section title={t("Version")} aside={<Actions of={versionActions(item)} />}>
        <Facts
          of={[
            [t("Engine"), item.product],
            !!upgrade && [
              `${upgrade.from} → ${upgrade.to}`,
              <>
                <Phase of={phase} /> <Said text={upgrade.message ?? item.build_failure} />
              </>,
            ],
          ]}
        />
      </Section>
      <Section title={t("Settings")}>
        <Loaded from={useGet<Api["DatabaseSetting"][]>(`/v1/databases/${item.id}/settings`)}>
          {(rows) => (
            <Table
              label={t("Settings")}
              rows={rows}
              columns={[
                [t("Name"), (it) => <code>{it.name}</code>],
                [t("Value"), (it) => <Codes of={it.value === "" ? ['""'] : it.value?.split(",")} />],
                [t("Default"), (it) => <Said text={it.default.replace(/,(?=\w{4})/g, ", ")} />],
                may.change(item) && ["", (it) => <ActionButton action={edit(item, it)} look="small" />],
              ]}
            />
          )}
        </Loaded>
      </Section>
      {item.engine === "postgres" && <Extensions item={item} />}
    </>
  );
}
