// The import and the export of dumps.
import { call, url, withKey } from "../api/client";
import { useItems } from "../api/hooks";
import type { Api, Database } from "../api/types";
import { fileArgument, on, option } from "../forms/command";
import {
  action,
  advanced,
  type Choice,
  checkboxField,
  destructive,
  fileField,
  selectField,
  thenShow,
} from "../forms/model";
import { operate, operation, report, storeFile } from "../forms/operation";
import { t } from "../i18n";
import { ActionButton, Actions } from "../ui/Actions";
import { Loaded, Said } from "../ui/notices";
import { Phase, Section, Time } from "../ui/parts";
import { Table } from "../ui/Table";

type Operation = Api["Operation"];

const innerField = ({ databases }: Database, ...first: Choice[]) =>
  databases.length > 1 && {
    ...selectField(t("Database"), [...first, ...databases.map((value) => ({ value, text: value }))]),
    ...(first.length > 0 && { optional: true as const }),
  };
const fileName = (database: Database) => `${database.name}.${database.engine === "mysql" ? "sql" : "dump"}`;

const Download = ({ database, file }: { database: Database; file: string }) => (
  <a href={withKey(`/v1/files/${file}`)} download={fileName(database)}>
    {t("Download {name}", { name: fileName(database) })}
  </a>
);

const importDump = (database: Database) =>
  action(t("Import a dump"), () => ({
    title: `${t("Import a dump")}: ${database.name}`,
    // A dry run needs the uploaded file.
    warning: () => t("A dump can replace existing tables. To keep them, import it into a new database."),
    confirm: ({ replace }) => !!replace && database.name,
    manual: "operating/dumps",
    fields: {
      file: fileField(t("Database dump")),
      inner: innerField(database),
      only: advanced({ label: t("Database to take from a dump of several"), optional: true }),
      edited: advanced(checkboxField(t("Accept a dump without its usual last lines"))),
      replace: advanced(checkboxField(t("Drop all tables of the database first"))),
    },
    command: (it) =>
      on(
        "db import",
        database,
        fileArgument(it.file),
        option("--database", it.inner),
        option("--only", it.only),
        !!it.edited && "--edited",
        !!it.replace && "--replace-data",
      ),
    async run(it, context) {
      const file = await storeFile(database.project?.id, context);
      const dump_import: Api["DumpImport"] = {
        into: { name: database.id, database: it.inner || undefined },
        dump: { file, name: it.file, only: it.only || undefined, edited: !!it.edited, replace_data: !!it.replace },
      };
      const { notes } = await operate("/v1/operations", { dump_import }, context);
      return thenShow(report(t("The dump is imported."), notes));
    },
  }));

const exportDump = (database: Database) =>
  action(t("Export a dump"), () => ({
    title: `${t("Export a dump")}: ${database.name}`,
    intro: t("The database keeps running. Only you can download the dump, for up to a day."),
    manual: "operating/dumps",
    fields: { inner: innerField(database, { value: "", text: t("All") }) },
    command: ({ inner }) => on("db export", database, fileName(database), option("--database", inner)),
    requests({ inner }) {
      const dump_export: Api["DumpExport"] = { from: { name: database.id, database: inner || undefined } };
      return operation("/v1/operations", { dump_export });
    },
    done: ({ stored_file }: Operation, _, notes) =>
      thenShow(
        <>
          {report(t("The dump is ready."), notes)}
          {stored_file && <Download database={database} file={stored_file} />}
        </>,
      ),
  }));

const deleteDump = (file: string) =>
  destructive(t("Delete the dump"), () => ({
    title: t("Delete the dump"),
    command: () => false,
    requests: () => call("DELETE", `/v1/files/${file}`),
  }));

export function Dumps({ item }: { item: Database }) {
  const operations = useItems<Operation>(url("/v1/operations", { name: item.name, project: item.project?.id }));
  return (
    <Section title={t("Import and export")} aside={<Actions of={[importDump(item), exportDump(item)]} />}>
      <Loaded from={operations}>
        {(all) => (
          <Table
            label={t("Import and export")}
            rows={all
              .filter((it) => it.kind.startsWith("dump_") && it.subject === item.id)
              .sort((a, b) => b.started_at.localeCompare(a.started_at))}
            empty={t("No dump was imported or exported recently.")}
            columns={[
              [t("Time"), (it) => <Time time={it.started_at} />],
              [t("Action"), (it) => (it.kind === "dump_import" ? t("Import a dump") : t("Export a dump"))],
              [t("User"), (it) => it.started_by],
              [
                t("Status"),
                (it) => (
                  <>
                    <Phase of={it.phase} /> {it.phase !== "cancelled" && <Said text={it.error?.detail} />}
                    {it.error?.reason && (
                      <p class="hint breaks">
                        <Said text={it.error.reason} />
                      </p>
                    )}
                  </>
                ),
              ],
              [t("File"), (it) => it.stored_file && <Download database={item} file={it.stored_file} />],
              ["", (it) => <ActionButton action={!!it.stored_file && deleteDump(it.stored_file)} look="small" />],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}
