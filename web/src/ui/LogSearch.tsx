// The log of an application, a load balancer or a database, which the servers search. The page's address has the search:
// `#/apps/ID/log?grep=TEXT&status=5xx&source=router&since=24h`. `since` and `until` are RFC 3339, milliseconds, or an age.
import type { ComponentChildren } from "preact";
import { useRef, useState } from "preact/hooks";
import { type ApiError, asApiError, get, saveFile, url } from "../api/client";
import { useLoad } from "../api/hooks";
import type { Api } from "../api/types";
import { t } from "../i18n";
import { dateTime, fromLocalInput, localInput } from "../i18n/format";
import { parameters, setParameters } from "../route";
import { useStore } from "../store";
import { Follow, LogLines, lineOf, missingLines } from "./Log";
import { Loaded, Problem } from "./notices";
import { Labelled } from "./parts";

type Found = Api["AppLog"];
type Query = Record<string, string | number | undefined>;

const SHOWN_LINES = 500;
const REQUEST_LINES_MAX = 5000;
const DOWNLOAD_LINES_MAX = 200_000;
/** A poll reaches back so far, because a server may write a line late. */
const OVERLAP_US = 10_000_000;
const UNIT_MS: Record<string, number> = { m: 60_000, h: 3_600_000, d: 86_400_000 };
const SOURCES = ["router", "web", "worker", "build", "release", "task", "cron"];
const STATUSES = ["2xx", "3xx", "4xx", "5xx"];

/** Milliseconds since 1970, or `undefined` if the text is no time. */
function timeOf(text = ""): number | undefined {
  const [, count, unit = ""] = /^(\d+)([mhd]?)$/.exec(text) ?? [];
  const age = UNIT_MS[unit];
  const time = count === undefined ? Date.parse(text) : age ? Date.now() - Number(count) * age : Number(count);
  return Number.isNaN(time) ? undefined : Math.max(time, 0);
}

function queryOf(search: Record<string, string>, source?: string): Query {
  const [since_us, until_us] = [timeOf(search.since), timeOf(search.until)].map((ms) => ms && ms * 1000);
  return { grep: search.grep, status: search.status, source: source ?? search.source, since_us, until_us };
}

/** Continues the search until it has enough lines, or reaches its start. */
async function find(path: string, query: Query, wanted: number): Promise<Found> {
  let log = await get<Found>(url(path, { ...query, lines: Math.min(wanted, REQUEST_LINES_MAX) }));
  while (log.lines.length < wanted && log.next_until_us) {
    const lines = Math.min(wanted - log.lines.length, REQUEST_LINES_MAX);
    const older = await get<Found>(url(path, { ...query, until_us: log.next_until_us, lines }));
    log = {
      ...older,
      lines: older.lines.concat(log.lines),
      searched_until_us: log.searched_until_us,
      unreachable: [...new Set([...log.unreachable, ...older.unreachable])],
      unreadable: [...new Set([...(log.unreadable ?? []), ...(older.unreadable ?? [])])],
    };
  }
  return log;
}

/** Adds the lines since `log` was read. */
async function update(path: string, query: Query, log: Found, wanted: number): Promise<Found> {
  const since_us = Math.max((log.searched_until_us ?? 0) - OVERLAP_US, Number(query.since_us ?? 0));
  const newer = await find(path, { ...query, since_us }, wanted);
  if (newer.next_until_us) return newer;

  const all = log.lines.filter((line) => line.time_us <= since_us).concat(newer.lines);
  const lines = all.slice(-wanted);
  const cut = all.length > wanted ? lines[0]?.time_us : undefined;
  const searched_from_us = cut ?? log.searched_from_us;
  return { ...newer, lines, searched_from_us, next_until_us: cut ?? log.next_until_us };
}

function coverage(log: Found): string[] {
  const [from, until] = [(log.searched_from_us ?? 0) / 1000, (log.searched_until_us ?? 0) / 1000];
  const searched = { from: dateTime(from), until: dateTime(until), count: log.lines.length };
  const dropped = log.dropped_until_us ? [dateTime(log.dropped_until_us / 1000)] : [];
  return [
    log.lines.length === 0 && from >= until
      ? t("No line of this period is stored.")
      : t("Searched from {from} to {until}. Lines found: {count}.", searched),
    ...dropped.map((time) => t("Lines up to {time} were dropped for lack of space.", { time })),
    ...missingLines(log),
  ];
}

function asFile(log: Found): string {
  const lines = log.lines.map(
    (line) => `${new Date(line.time_us / 1000).toISOString()} [${line.source} ${line.node}] ${lineOf(line).text}\n`,
  );
  return `# ${coverage(log).join(" ")}\n${lines.join("")}`;
}

function Choice({ label, name, choices }: { label: string; name: string; choices: string[] }) {
  const chosen = useStore(parameters)[name] ?? "";
  return (
    <Labelled label={label}>
      {(id) => (
        <select id={id} value={chosen} onChange={(event) => setParameters({ [name]: event.currentTarget.value })}>
          <option value="">{t("Any")}</option>
          {[...new Set([...choices, chosen])].filter(Boolean).map((choice) => (
            <option key={choice} translate={false}>
              {choice}
            </option>
          ))}
        </select>
      )}
    </Labelled>
  );
}

function Limit({ label, name }: { label: string; name: string }) {
  const time = timeOf(useStore(parameters)[name]);
  return (
    <Labelled label={label}>
      {(id) => (
        <input
          id={id}
          type="datetime-local"
          step={1}
          defaultValue={time === undefined ? "" : localInput(time)}
          onBlur={(event) => setParameters({ [name]: fromLocalInput(event.currentTarget.value) })}
          onKeyDown={(event) => event.key === "Enter" && event.currentTarget.blur()}
        />
      )}
    </Labelled>
  );
}

function Period() {
  const { since = "", until } = useStore(parameters);
  const ages = {
    "": t("Any time"),
    "1h": t("The last hour"),
    "24h": t("The last 24 hours"),
    "7d": t("The last 7 days"),
  };
  const isOther = !!until || !Object.hasOwn(ages, since);
  const choose = (age: string) =>
    setParameters({ since: age === "other" ? new Date(timeOf(since || "24h") ?? 0).toISOString() : age, until: "" });
  return (
    <>
      <Labelled label={t("Period of the search")}>
        {(id) => (
          <select id={id} value={isOther ? "other" : since} onChange={(event) => choose(event.currentTarget.value)}>
            {Object.entries(ages).map(([age, title]) => (
              <option key={age} value={age}>
                {title}
              </option>
            ))}
            <option value="other">{t("Between two times")}</option>
          </select>
        )}
      </Labelled>
      {isOther && <Limit label={t("Since")} name="since" />}
      {isOther && <Limit label={t("Until")} name="until" />}
    </>
  );
}

function Download({ name, read }: { name: string; read(): Promise<Found> }) {
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState<ApiError>();
  const download = () => {
    setBusy(true);
    setError(undefined);
    read()
      .then((log) => saveFile(`${name}.log`, asFile(log)))
      .catch((failure) => setError(asApiError(failure)))
      .finally(() => setBusy(false));
  };
  return (
    <>
      <button type="button" disabled={isBusy} aria-busy={isBusy} onClick={download}>
        {t("Download")}
      </button>
      {error && <Problem error={error} />}
    </>
  );
}

interface Props {
  path: string;
  name: string;
  /** The filters that this log has beside text and time. */
  filters?: ("status" | "source")[];
  /** Replaces the source in the page's address. */
  source?: string;
  children?: ComponentChildren;
}

export function LogSearch({ path, name, filters = [], source, children }: Props) {
  const search = useStore(parameters);
  const [isFollowing, setFollowing] = useState(false);
  const [reloads, setReloads] = useState(0);
  const selection = JSON.stringify([path, source, search, reloads]);
  const [more, setMore] = useState({ selection, lines: SHOWN_LINES });
  const wanted = more.selection === selection ? more.lines : SHOWN_LINES;
  const key = `${selection} ${wanted}`;

  const last = useRef<{ key: string; log: Found }>(null);
  const isLive = isFollowing && !search.until;
  const load = async () => {
    const query = queryOf(search, source);
    const known = isLive && last.current?.key === key ? last.current.log : undefined;
    const log = await (known ? update(path, query, known, wanted) : find(path, query, wanted));
    last.current = { key, log };
    return log;
  };
  const found = useLoad(key, load, isLive ? "live" : "once");

  const submit = (form: HTMLFormElement) => {
    setParameters({ grep: String(new FormData(form).get("grep")).trim() });
    setReloads(reloads + 1);
  };
  return (
    <div class="stack">
      <form
        class="toolbar log-search"
        onSubmit={(event) => {
          event.preventDefault();
          submit(event.currentTarget);
        }}
      >
        <Labelled label={t("Text in the log")}>
          {(id) => <input key={search.grep} id={id} name="grep" type="search" defaultValue={search.grep} />}
        </Labelled>
        <Period />
        {filters.includes("status") && <Choice label={t("HTTP status")} name="status" choices={STATUSES} />}
        {filters.includes("source") && !source && <Choice label={t("Source")} name="source" choices={SOURCES} />}
        {children}
        <button type="submit" class="primary">
          {t("Search")}
        </button>
        {!search.until && <Follow isOn={isFollowing} onChange={setFollowing} />}
        <Download name={name} read={() => find(path, queryOf(search, source), DOWNLOAD_LINES_MAX)} />
      </form>
      <Loaded from={found}>
        {(log) => (
          <>
            <div class="toolbar">
              <div class="hint grow">
                {coverage(log).map((sentence) => (
                  <p key={sentence}>{sentence}</p>
                ))}
              </div>
              {!!log.next_until_us && (
                <button type="button" onClick={() => setMore({ selection, lines: wanted + SHOWN_LINES })}>
                  {t("Show older lines")}
                </button>
              )}
            </div>
            <LogLines
              lines={log.lines.map(lineOf)}
              empty={t("No line matches.")}
              sought={search.grep}
              isAtEnd={isLive || wanted === SHOWN_LINES}
            />
          </>
        )}
      </Loaded>
    </div>
  );
}
