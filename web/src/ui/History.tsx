// The plots of an object's load.
import { useState } from "preact/hooks";
import { url } from "../api/client";
import { useGet } from "../api/hooks";
import type { Api, Named } from "../api/types";
import { type Label, t } from "../i18n";
import { number } from "../i18n/format";
import type { Tab } from "./kind";
import { Loaded } from "./notices";
import { linesOf, Plot, plotStart, since } from "./Plot";
import { Nothing, Section } from "./parts";

/** Each plot with its series. A plot is shown if the object has the first of them. */
const PLOTS: [Label, Record<string, Label>][] = [
  ["Transactions", { transactions: "Total" }],
  ["Connections", { connections: "Total", connections_limit: "Limit" }],
  ["Replication lag", { lag: "Highest" }],
  ["CPU", { cpu: "Used" }],
  ["Memory", { memory_used: "Used", memory_total: "Total", memory_limit: "Limit" }],
  ["Disk throughput", { disk_read: "Read", disk_write: "Written" }],
  ["Disk operations", { reads: "Read", writes: "Written" }],
  ["Network", { network_in: "Received", network_out: "Sent" }],
  ["Disk space", { disk_used: "Used", disk_total: "Total" }],
];

const RANGES = { hour: "Hour", day: "Day", week: "Week", month: "Month", year: "Year" } satisfies Record<string, Label>;
type Kind = "city" | "node" | "vm" | "volume" | "database" | "app" | "backup_target";

function Plots({ history }: { history: Api["History"] }) {
  const plots = PLOTS.map(([title, labels]) => {
    const lines = linesOf(history, labels);
    return lines.length > 0 && <Plot key={title} title={t(title)} lines={lines} history={history} />;
  });
  return (
    <>
      <div class="plots">{plots}</div>
      <Unreachable history={history} />
    </>
  );
}

export function Unreachable({ history }: { history: Api["History"] }) {
  const missing = history.unreachable ?? [];
  if (missing.length === 0) return null;
  return (
    <p class="hint">{t("The records of {name} are missing: it does not answer.", { name: missing.join(", ") })}</p>
  );
}

export const Ranges = ({ range, onRange }: { range: string; onRange(range: string): void }) => (
  <div class="segments">
    {Object.entries(RANGES).map(([name, label]) => (
      <button key={name} type="button" class="small" aria-pressed={name === range} onClick={() => onRange(name)}>
        {t(label)}
      </button>
    ))}
  </div>
);

export function History({ kind, id, onRange }: { kind: Kind; id?: string; onRange?(range: string): void }) {
  const [range, setRange] = useState("hour");
  const history = useGet<Api["History"]>(url("/v1/history", { kind, id, range }));
  const choose = (chosen: string) => {
    setRange(chosen);
    onRange?.(chosen);
  };
  return (
    <Section title={t("Load")} aside={<Ranges range={range} onRange={choose} />}>
      <Loaded from={history}>{(data) => <Plots history={since(data, plotStart(data))} />}</Loaded>
    </Section>
  );
}

/** For a row of a list. It is loaded once, because each row needs a request. */
export function CpuLoad({ kind, id }: { kind: Kind; id: string }) {
  const { data } = useGet<Api["History"]>(url("/v1/history", { kind, id, range: "hour" }), "once");
  const lastMinute = data?.series.find((it) => it.name === "cpu")?.values.slice(-4);
  const percent = lastMinute?.findLast((it) => it !== null);
  return percent === undefined ? <Nothing /> : <span>{`${number(Math.round(percent))}\u00a0%`}</span>;
}

/** Call it once for each kind: the view must stay the same component between renders. */
export function loadTab(kind: Kind): () => Tab<Named> {
  const View = ({ item }: { item: Named }) => <History kind={kind} id={item.id} />;
  return () => ({ route: "load", title: t("Load"), View });
}
