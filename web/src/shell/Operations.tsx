// The city's operations, in the top bar. They run on servers, so a new tab shows those that a closed tab has started.
import { useEffect, useRef } from "preact/hooks";
import { may, projectLabel } from "../api/access";
import { ApiError, call, get, type Upload, uploads } from "../api/client";
import { scan, useItems, useLoad } from "../api/hooks";
import type { Api } from "../api/types";
import { destructive } from "../forms/model";
import { type Label, t } from "../i18n";
import { bytes } from "../i18n/format";
import { preference, useStore } from "../store";
import { ActionButton, Popover } from "../ui/Actions";
import { announce, Loaded, Problem, Said } from "../ui/notices";
import { Ago, Icon, ManualLink } from "../ui/parts";

type Operation = Api["Operation"];

/** By a part of the operation's kind; the first match counts. */
const KINDS: [RegExp, Label][] = [
  [/push/, "Release"],
  [/proof/, "Test restore"],
  [/import|pull|checkout/, "Import of data"],
  [/export/, "Export of data"],
  [/restore|recovery|revert|rollback/, "Recovery of data"],
  [/snapshot/, "Snapshot"],
  [/upgrade/, "Version upgrade"],
  [/node_restart/, "Server restart"],
  [/copy|clone|image|volume/, "Copy of data"],
];
const PHASES = {
  running: ["busy", "In progress"],
  succeeded: ["good", "Finished"],
  failed: ["bad", "Failed"],
  cancelled: ["idle", "Cancelled"],
  unknown: ["idle", "Unknown"],
} satisfies Record<Operation["phase"], [string, Label]>;
const ENDED_SHOWN = 20;

const titleOf = (it: Operation) => `${t(KINDS.find(([kind]) => kind.test(it.kind))?.[1] ?? "Operation")}: ${it.name}`;
const shareOf = ({ progress }: Operation) =>
  progress?.total_bytes ? progress.done_bytes / progress.total_bytes : undefined;

const cancel = (it: Operation) =>
  it.may_cancel &&
  (it.project ? may.write(it.project.id) : may.operate()) &&
  destructive(t("Cancel the operation"), () => ({
    title: titleOf(it),
    manual: "operating/operations",
    command: () => ["operation", "cancel", it.id],
    requests: () => call("POST", `/v1/operations/${it.id}/cancel`),
  }));

function Row({ it }: { it: Operation }) {
  const [tone, label] = PHASES[it.phase];
  const problem = it.error ?? it.obstacle;
  const notes = [...(it.report.notes ?? []), it.phase === "running" && it.report.waiting_for].filter(
    (note) => typeof note === "string",
  );
  return (
    <li>
      <p class="row">
        <strong>{titleOf(it)}</strong>
        <span class={`badge ${tone}`}>{t(label)}</span>
      </p>
      <p class="hint">
        {[projectLabel(it.project), it.started_by].filter(Boolean).join(" · ")} ·{" "}
        <Ago time={it.ended_at ?? it.started_at} />
      </p>
      {it.phase === "running" && (
        <>
          <progress value={shareOf(it)} aria-label={titleOf(it)} />
          <p class="row">
            <span class="hint">
              {!!it.progress?.total_bytes &&
                t("{used} of {total}", { used: bytes(it.progress.done_bytes), total: bytes(it.progress.total_bytes) })}
            </span>
            <ActionButton action={cancel(it)} look="small" />
          </p>
        </>
      )}
      {(problem || notes.length > 0) && (
        <details class="more">
          <summary>{t("Details")}</summary>
          {notes.map((note) => (
            <p key={note} class="hint">
              <Said text={note} />
            </p>
          ))}
          {problem && <Problem error={new ApiError(problem)} />}
        </details>
      )}
    </li>
  );
}

function UploadRow({ it }: { it: Upload }) {
  const share = useStore(it.share);
  return (
    <li>
      <p class="row">
        <strong>{it.name}</strong>
        <span class="badge busy">{share < 1 ? t("Uploading…") : t("Working…")}</span>
      </p>
      <progress value={share < 1 ? share : undefined} aria-label={it.name} />
      <p class="row">
        <span class="hint">{t("Keep this tab open.")}</span>
        {share < 1 && (
          <button type="button" class="small" onClick={() => it.stop.abort()}>
            {t("Cancel")}
          </button>
        )}
      </p>
    </li>
  );
}

/** The ids of the failed operations at the time when the panel was last open. */
const seenFailures = preference("seen-failures");

function Panel({ failed }: { failed?: Operation[] }) {
  useEffect(() => failed && seenFailures.set(String(failed.map((it) => it.id))), [failed]);
  const sending = useStore(uploads);
  const newestFirst = (a: Operation, b: Operation) =>
    Date.parse(b.ended_at ?? b.started_at) - Date.parse(a.ended_at ?? a.started_at);
  const list = useLoad("operations", async () => {
    const all = (await scan<Operation>("/v1/operations", Number.POSITIVE_INFINITY, () => true)).sort(newestFirst);
    return [
      ...all.filter((it) => it.phase === "running"),
      ...all.filter((it) => it.phase !== "running").filter((it, at) => at < ENDED_SHOWN || it.phase === "failed"),
    ];
  });
  return (
    <>
      {sending.length > 0 && (
        <ol>
          {sending.map((it, at) => (
            <UploadRow key={at} it={it} />
          ))}
        </ol>
      )}
      <p class="hint">
        {t("Operations continue when you close this tab.")} <ManualLink page="operating/operations" />
      </p>
      <Loaded from={list}>
        {(all) =>
          all.length === 0 ? (
            <p>{t("No recent operations.")}</p>
          ) : (
            <ol>
              {all.map((it) => (
                <Row key={it.id} it={it} />
              ))}
            </ol>
          )
        }
      </Loaded>
    </>
  );
}

export function Operations() {
  const { data } = useItems<Operation>("/v1/operations?phase=running");
  const before = useRef<Operation[]>([]);
  useEffect(() => {
    const report = (it: Operation) => announce(`${titleOf(it)} · ${t(PHASES[it.phase][1])}`);
    for (const { id } of before.current)
      if (!data?.some((it) => it.id === id)) get<Operation>(`/v1/operations/${id}`).then(report, () => undefined);
    before.current = data ?? [];
  }, [data]);
  // A failure in a closed tab must still be noticed. The list loads again when an operation ends.
  const loadFailed = () => scan<Operation>("/v1/operations?phase=failed", Number.POSITIVE_INFINITY, () => true);
  const failed = useLoad(!!data && String(data.map((it) => it.id)), loadFailed, "once").data;
  const seen = useStore(seenFailures);
  const unseen = failed?.filter((it) => !seen.includes(it.id)).length ?? 0;
  const count = useStore(uploads).length + (data?.length ?? 0);
  const first = data?.[0];
  const summary = (
    <>
      <Icon path="M1.5 8h3l2-5 3 10 2-5h3" />
      <span class="wide-only">{t("Operations")}</span>
      {count > 0 && <span class="badge busy">{count}</span>}
      {count === 0 && unseen > 0 && (
        <span class="badge bad" role="img" aria-label={t("Failed: {count}", { count: unseen })}>
          {unseen}
        </span>
      )}
      {first && <progress value={count === 1 ? shareOf(first) : undefined} aria-label={t("In progress")} />}
    </>
  );
  return (
    <Popover look="operations" summary={summary}>
      {(isOpen) => isOpen && <Panel failed={failed} />}
    </Popover>
  );
}
