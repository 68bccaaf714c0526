// Deploying an archive: upload, the advisor's findings, and the form that starts the rollout.
import { useState } from "preact/hooks";
import { type ApiError, asApiError, send, upload, url } from "../api/client";
import { useGet } from "../api/hooks";
import type { Api, App } from "../api/types";
import { fileArgument, inProject, option, readPairs, size } from "../forms/command";
import { Input } from "../forms/Input";
import {
  action,
  advanced,
  type Context,
  type Field,
  nameField,
  numberField,
  objectField,
  projectField,
  thenOpen,
  thenShow,
} from "../forms/model";
import { type Label, t } from "../i18n";
import { bytes } from "../i18n/format";
import { ActionButton } from "../ui/Actions";
import { DropZone } from "../ui/DropZone";
import { Problem, Said } from "../ui/notices";
import { Codes, Facts, PageHeader, Section } from "../ui/parts";
import { Table } from "../ui/Table";
import { filesKept } from "./app-forms";
import { ENGINES } from "./database-forms";

type Staged = Api["StagedPackage"] & { file: string };

const PATHS: Record<Api["AdvicePath"], Label> = {
  paas: "The platform can run this application",
  "iaas-dbaas": "This application needs a VM; the platform can run its database",
  iaas: "This application and its database need a VM",
};
const LEVELS: Record<Api["AdviceLevel"], Label> = { low: "Low", medium: "Medium", high: "High" };
const SEVERITIES: Record<Api["AdviceSeverity"], [string, Label]> = {
  blocker: ["bad", "Blocker"],
  warning: ["warn", "Warning"],
  note: ["idle", "Note"],
};

function databaseField({ project, existing, advice, settings }: Staged): Field {
  const isDecided = !!existing || !!settings?.databases.length;
  const created = ENGINES.map(({ value, text }) => ({ value, text: t("New database: {engine}", { engine: text }) }));
  return {
    ...objectField(t("Database"), "/v1/databases", project.id),
    optional: true,
    choices: [{ value: "", text: isDecided ? t("As configured") : t("None") }, ...created],
    initial: isDecided ? "" : (advice.database?.engine ?? ""),
    hint: t("A new database takes about a minute."),
  };
}

const blank = (field: Field): Field =>
  advanced({ ...field, initial: "", optional: true, hint: t("Empty: as configured or detected.") });

const isNewPersistent = (staged: Staged) => !!staged.settings?.persistent && !staged.existing;
const sharedOf = (staged: Staged) => (isNewPersistent(staged) ? [] : (staged.settings?.shared ?? []));

const conflictsField = (): Field =>
  advanced({
    label: t("If the application has changed the same file"),
    optional: true,
    initial: "",
    choices: [
      { value: "", text: t("Change nothing, and list the files") },
      { value: "package", text: t("Use the package's version") },
      { value: "keep", text: t("Keep the application's version") },
    ],
  });

/** Nothing if the user has left the directories as they were detected. */
function changedShared(staged: Staged, text: string): string[] | undefined {
  const paths = text
    .split(",")
    .map((path) => path.trim())
    .filter(Boolean);
  return String(paths) === String(sharedOf(staged)) ? undefined : paths;
}

/** The ids of dumps that the city has, so that a corrected or repeated form does not upload its dump again. */
const uploaded = new WeakMap<File, string>();
/** The form shows only the last notes while it waits, so that its buttons stay in view. */
const RECENT_NOTES = 3;

const paragraphs = (texts: string[]) =>
  texts.map((text) => (
    <p key={text}>
      <Said text={text} />
    </p>
  ));

async function push(staged: Staged, { file, onProgress }: Omit<Context, "files">, settings: Api["PackageDeploy"]) {
  if (file && !uploaded.has(file)) {
    const path = url(`/v1/files/${crypto.randomUUID()}`, { project: staged.project.id });
    const stored = await upload<Api["Reference"]>("PUT", path, file, (share) => onProgress(share, t("Uploading…")));
    uploaded.set(file, stored.id);
    onProgress(undefined);
  }
  let notes: string[] = [];
  const show = ({ report, progress, obstacle, error }: Api["Operation"]) => {
    notes = report.notes ?? [];
    // A failed operation deletes its dump.
    if (file && error) uploaded.delete(file);
    const lines = notes.slice(-RECENT_NOTES).concat(obstacle?.detail ?? report.waiting_for ?? []);
    onProgress(progress ? progress.done_bytes / progress.total_bytes : undefined, paragraphs(lines));
  };
  const body = { ...settings, dump: file && uploaded.get(file) } satisfies Api["PackageDeploy"];
  const app = await send<App>("POST", `/v1/packages/${staged.id}/deploy`, body, show).catch((error) => {
    if (file && asApiError(error).problem.status === 404) uploaded.delete(file);
    throw error;
  });
  // Only the notes say whether the dump was skipped or adapted.
  const isNoteworthy = notes.some((note) => file || note.startsWith("warning: "));
  return isNoteworthy ? thenShow(paragraphs(notes), "apps", app.id) : thenOpen("apps", app.id);
}

const deploy = (staged: Staged) =>
  action(t("Deploy"), () => ({
    title: `${t("Deploy")}: ${staged.file}`,
    intro:
      staged.existing &&
      t("{name} exists already, and gets a new release under that name.", { name: staged.existing.name }),
    fields: {
      name: nameField(staged.name ?? ""),
      database: databaseField(staged),
      dump: {
        label: t("Database dump"),
        type: "file",
        optional: true,
        hint: t("It is imported if the database has no tables."),
      },
      shared: {
        label: t("Shared directories"),
        optional: true,
        initial: sharedOf(staged).join(", "),
        hint: staged.settings?.persistent
          ? t(
              "Empty: everything that the application writes is kept. Otherwise only these directories are, separated by commas.",
            )
          : t("Files that the application writes anywhere else are lost. Separate the directories with commas."),
      },
      conflicts: conflictsField(),
      env: advanced({
        label: t("Variables"),
        type: "lines",
        optional: true,
        hint: t("One on each line, such as SITE_NAME=Market."),
      }),
      instances: blank(numberField(t("Instances"), 2, 1)),
      memory_mib: blank(numberField(`${t("Memory of each instance")} (MiB)`, 256, 1)),
      runtime: blank({ label: t("Runtime") }),
      command: blank({ label: t("Start command") }),
    },
    command: (it) => [
      [
        "app",
        "push",
        fileArgument(staged.file),
        option("--name", it.name),
        option("--db", it.database),
        option("--import", fileArgument(it.dump)),
        option("--instances", it.instances),
      ],
      [
        option("--memory", it.memory_mib && size(Number(it.memory_mib))),
        option("--runtime", it.runtime),
        option("--command", it.command),
        option("--conflicts", it.conflicts),
        changedShared(staged, it.shared)?.map((path) => option("--shared", path)),
        changedShared(staged, it.shared)?.length === 0 && ["--shared", ""],
        Object.entries(readPairs(it.env)).map((pair) => option("--env", pair.join("="))),
      ],
      inProject(staged.project.id),
    ],
    run: (it, { file, onProgress }) =>
      push(
        staged,
        { file: it.dump ? file : undefined, onProgress },
        {
          name: it.name,
          database: it.database || undefined,
          instances: Number(it.instances) || undefined,
          memory_mib: Number(it.memory_mib) || undefined,
          runtime: it.runtime || undefined,
          command: it.command || undefined,
          shared: changedShared(staged, it.shared),
          persistent: true,
          conflicts: it.conflicts || undefined,
          env: readPairs(it.env),
        },
      ),
  }));

function Findings({ findings }: { findings: Api["AdviceFinding"][] }) {
  return (
    <Section title={t("The advisor's findings")}>
      <Table
        label={t("The advisor's findings")}
        rows={findings}
        empty={t("The advisor found nothing to change.")}
        columns={[
          [
            t("Severity"),
            ({ severity }) => <span class={`badge ${SEVERITIES[severity][0]}`}>{t(SEVERITIES[severity][1])}</span>,
          ],
          [
            t("Finding"),
            (it) => (
              <>
                <p>
                  <Said text={it.message} />
                </p>
                <p class="muted">
                  <Said text={it.advice} />
                </p>
              </>
            ),
          ],
          [t("File"), (it) => <Codes of={[it.file && (it.line ? `${it.file}:${it.line}` : it.file)]} />],
        ]}
      />
    </Section>
  );
}

function Advice({ staged }: { staged: Staged }) {
  const { advice, settings, refusal } = staged;
  const remarks = [...staged.warnings, ...(settings?.changes ?? [])];
  return (
    <>
      <div class={`hero card row ${advice.path === "paas" && !refusal ? "good" : "warn"}`} role="status">
        <div>
          <p class="sentence">{t(PATHS[advice.path])}</p>
          {advice.reasons.map((reason) => (
            <p key={reason} class="muted">
              <Said text={reason} />
            </p>
          ))}
        </div>
        <ActionButton action={deploy(staged)} look="primary" />
      </div>
      {refusal && (
        <p class="notice bad">
          <Said text={refusal} />
        </p>
      )}
      {remarks.map((text) => (
        <p key={text} class="notice warn">
          <Said text={text} />
        </p>
      ))}
      <Facts
        of={[
          [t("Package"), `${staged.file} (${bytes(staged.unpacked_bytes)})`],
          [t("Runtime"), settings?.program.runtime ?? advice.runtime],
          [t("Database"), advice.database?.product],
          [t("Files that it writes"), filesKept(!!settings?.persistent)],
          [t("Shared directories"), <Codes of={sharedOf(staged)} />],
          [t("Effort"), t(LEVELS[advice.effort])],
          [t("Risk"), t(LEVELS[advice.risk])],
        ]}
      />
      <Findings findings={advice.findings} />
      {advice.unknown.length > 0 && (
        <details class="more">
          <summary>{t("What the analysis cannot tell")}</summary>
          {advice.unknown.map((text) => (
            <p key={text} class="muted">
              <Said text={text} />
            </p>
          ))}
        </details>
      )}
    </>
  );
}

export function Deploy({ appId }: { appId?: string }) {
  const app = useGet<App>(appId !== undefined && `/v1/apps/${encodeURIComponent(appId)}`, "once");
  const field = projectField();
  const [project, setProject] = useState(field.initial ?? "");
  const [state, setState] = useState<{ progress?: number; staged?: Staged; error?: ApiError }>({});
  const stage = (file: File) => {
    const query = { file_name: file.name, project: app.data?.project?.id ?? project, name: app.data?.name };
    setState({ progress: 0 });
    upload<Api["StagedPackage"]>("POST", url("/v1/packages", query), file, (progress) => setState({ progress })).then(
      (staged) => setState({ staged: { ...staged, file: file.name } }),
      (error) => setState({ error: asApiError(error) }),
    );
  };
  const { progress, staged, error = app.error } = state;
  const title = app.data ? `${t("Deploy a new release")}: ${app.data.name}` : t("Deploy an application");
  const choose = (id: string) => {
    setProject(id);
    setState({});
  };
  return (
    <>
      <PageHeader title={title} parent={{ title: t("Applications"), route: "apps" }} />
      {!appId && (
        <div class="toolbar">
          <Input name="project" field={field} values={{ project }} onValue={choose} />
        </div>
      )}
      {progress !== undefined ? (
        <div class="drop" role="status">
          {progress < 1 ? t("Uploading…") : t("Analysing…")}
          <progress value={progress < 1 ? progress : undefined} aria-label={t("Working…")} />
        </div>
      ) : (
        (!appId || app.data) && (
          <DropZone
            title={t("Drop an archive here, or choose a file")}
            hint={t("ZIP, tar, WAR or JAR. It is analysed first; nothing is deployed yet.")}
            isCompact={!!staged}
            onFiles={([file]) => stage(file)}
          />
        )
      )}
      {error && <Problem error={error} />}
      {staged && <Advice staged={staged} />}
    </>
  );
}
