// Why an application is slow or fails: its load and its databases' on one time axis, its pages, and their queries.
import { Fragment } from "preact";
import { useState } from "preact/hooks";
import { may } from "../../api/access";
import { url } from "../../api/client";
import { useGet } from "../../api/hooks";
import type { Api, App, Database } from "../../api/types";
import { type Label, t } from "../../i18n";
import { dateTime, number } from "../../i18n/format";
import { href } from "../../route";
import { History, Ranges, Unreachable } from "../../ui/History";
import { Loaded, Said } from "../../ui/notices";
import { FORMATS, linesOf, Plot, plotStart, since } from "../../ui/Plot";
import { Section, Time } from "../../ui/parts";
import { Table } from "../../ui/Table";
import { Cause, LimitsReached } from "./cause";

type Diagnosis = Api["AppDiagnosis"];
type Plots = [Label, Record<string, Label>][];

const APP_PLOTS: Plots = [
  ["Requests", { requests: "Total", errors: "Errors" }],
  ["Latency", { p50: "Median", p95: "95th percentile" }],
  ["CPU", { cpu: "Used" }],
  ["Memory", { memory_used: "Used", memory_limit: "Limit" }],
];
const DATABASE_PLOTS: Plots = [
  ["Connections", { connections: "Total", connections_limit: "Limit" }],
  ["Transactions", { transactions: "Total" }],
  ["CPU", { cpu: "Used" }],
];
/** The plots have all marks, and the list below them the newest. */
const LISTED_MARKS_MAX = 6;

const milliseconds = (count: number) => FORMATS.seconds(count / 1000);

function Timeline({ of }: { of: Diagnosis }) {
  const pointer = useState<number>();
  const marks = of.marks.map((mark) => Date.parse(mark.time));
  const start = plotStart(of.load, ...of.databases.map(({ load }) => load));
  const plots = (all: Plots, load: Api["History"]) => {
    const history = since(load, start);
    return all.map(([label, series]) => {
      const lines = linesOf(history, series);
      return <Plot key={label} title={t(label)} lines={lines} history={history} marks={marks} pointer={pointer} />;
    });
  };
  return (
    <>
      <div class="card one-axis">
        {plots(APP_PLOTS, of.load)}
        {of.databases.map(({ database, load }) => (
          <Fragment key={database.id}>
            <h3 class="capitalised">{t("database {name}", { name: database.name })}</h3>
            {plots(DATABASE_PLOTS, load)}
          </Fragment>
        ))}
      </div>
      {of.marks.length > 0 && (
        <ul class="time-marks hint" aria-label={t("Releases and failovers")}>
          {of.marks.slice(-LISTED_MARKS_MAX).map((mark) => (
            <li key={mark.time + mark.message}>
              <Time time={mark.time} />: <Said text={mark.message} />
            </li>
          ))}
        </ul>
      )}
      <LimitsReached of={[of, ...of.databases]} />
      <Unreachable history={of.load} />
    </>
  );
}

function CountedSince({ of }: { of: Diagnosis | Api["DatabaseDiagnosis"] }) {
  const isWhole = Date.parse(of.counted_since) / 1000 <= of.load.start + 2 * of.load.step_s;
  return isWhole ? null : <p class="hint">{t("Counted since {time}.", { time: dateTime(of.counted_since) })}</p>;
}

function Pages({ app, of }: { app: App; of: Diagnosis }) {
  const link = (page: Api["PageTally"], status?: number | null) => {
    const name = <code class="breaks">{`${page.method} ${page.path}`}</code>;
    if (!may.change(app)) return name;
    const { start, step_s, series } = of.load;
    // The plots end with the last recorded step, and the newest requests are in the next two.
    const end = start + ((series[0]?.values.length ?? 0) + 2) * step_s;
    const counted = Date.parse(of.counted_since) / 1000 - 60;
    const [from, until] = [Math.max(start, counted), end].map((seconds) => new Date(seconds * 1000).toISOString());
    const filter = { grep: page.log_text, status, source: "router", since: from, until };
    return <a href={url(href("apps", app.id, "log"), filter)}>{name}</a>;
  };
  return (
    <>
      <Section title={t("Slowest pages")} aside={<CountedSince of={of} />}>
        <Table
          label={t("Slowest pages")}
          rows={of.slow_pages}
          empty={t("No request took 250 ms or more.")}
          columns={[
            [t("Page"), (page) => link(page)],
            [t("Slow requests"), (page) => number(page.slow_requests)],
            [t("Mean"), (page) => milliseconds(page.mean_ms)],
            [t("Longest"), (page) => milliseconds(page.longest_ms)],
          ]}
        />
      </Section>
      <Section title={t("Failing pages")} aside={<CountedSince of={of} />}>
        <Table
          label={t("Failing pages")}
          rows={of.failing_pages}
          empty={t("No request failed.")}
          columns={[
            [t("Page"), (page) => link(page, page.status)],
            [t("Errors"), (page) => number(page.failures)],
            [t("Status"), (page) => page.status],
          ]}
        />
      </Section>
    </>
  );
}

const Queries = ({ title, of }: { title: string; of: Api["DatabaseDiagnosis"] }) => (
  <Table
    label={title}
    rows={of.slow_queries}
    empty={t("No query took 250 ms or more.")}
    columns={[
      [t("Query"), (query) => <code class="breaks">{query.statement}</code>],
      [t("Slow runs"), (query) => number(query.runs)],
      [t("Mean"), (query) => milliseconds(query.mean_ms)],
      [t("Longest"), (query) => milliseconds(query.longest_ms)],
    ]}
  />
);

export function Activity({ item }: { item: App }) {
  const [range, setRange] = useState("hour");
  const diagnosis = useGet<Diagnosis>(url(`/v1/apps/${item.id}/diagnosis`, { range }));
  const { data } = diagnosis;
  return (
    <>
      <Cause of={data?.cause} />
      <Section title={t("Load")} aside={<Ranges range={range} onRange={setRange} />}>
        <Loaded from={diagnosis}>{(loaded) => <Timeline of={loaded} />}</Loaded>
      </Section>
      {data && <Pages app={item} of={data} />}
      {data?.databases.map((of) => {
        const title = t("Slowest queries of {name}", { name: of.database.name });
        return (
          <Section key={of.database.id} title={title} aside={<CountedSince of={of} />}>
            <Queries title={title} of={of} />
          </Section>
        );
      })}
    </>
  );
}

export function DatabaseLoad({ item }: { item: Database }) {
  const [range, setRange] = useState("hour");
  const diagnosis = useGet<Api["DatabaseDiagnosis"]>(url(`/v1/databases/${item.id}/diagnosis`, { range }));
  const title = t("Slowest queries of {name}", { name: item.name });
  return (
    <>
      <History kind="database" id={item.id} onRange={setRange} />
      {diagnosis.data && <LimitsReached of={[diagnosis.data]} />}
      <Section title={title} aside={diagnosis.data && <CountedSince of={diagnosis.data} />}>
        <Loaded from={diagnosis}>{(data) => <Queries title={title} of={data} />}</Loaded>
      </Section>
    </>
  );
}
