// A log. The audit log records every read, so it loads again only on request, or while the user follows it.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { get, read } from "../api/client";
import { useLoad } from "../api/hooks";
import type { Api } from "../api/types";
import { t } from "../i18n";
import { clock, day } from "../i18n/format";
import { Loaded } from "./notices";

interface Line {
  prefix?: string;
  text: string;
}

// biome-ignore lint/suspicious/noControlCharactersInRegex: terminal escapes and control characters are what it removes.
const CONTROLS = /\x1b\[[0-9;?]*[a-zA-Z]|\x1b[c78]|[\x00-\x08\x0b-\x1f]/g;

export const lineOf = (line: Api["AppLogLine"]): Line => ({
  prefix: `${day(line.time_us / 1000)} ${clock(line.time_us / 1000)} ${line.source} ${line.node}`,
  text: line.text.replace(CONTROLS, ""),
});

/** A sentence for each server whose lines may be missing. */
export const missingLines = (log: Api["AppLog"]) => [
  ...log.unreachable.map((name) =>
    t("{name} does not answer. Its lines are shown if another server has a replica.", { name }),
  ),
  ...(log.unreadable ?? []).map((name) =>
    t("Some lines on {name} are damaged or locked. They are shown if another server has a replica.", { name }),
  ),
];

async function load(path: string, format: "text" | "lines"): Promise<Line[]> {
  if (format === "text") {
    const text = await (await read(path)).text();
    return text
      ? text
          .trimEnd()
          .split("\n")
          .map((line) => ({ text: line.replace(CONTROLS, "") }))
      : [];
  }
  const log = await get<Api["AppLog"]>(path);
  return [...log.lines.map(lineOf), ...missingLines(log).map((text) => ({ text }))];
}

export const Follow = ({ isOn, onChange }: { isOn: boolean; onChange(isOn: boolean): void }) => (
  <label class="check">
    <input type="checkbox" checked={isOn} onChange={(event) => onChange(event.currentTarget.checked)} />
    {t("Follow")}
  </label>
);

function marked(text: string, sought: string) {
  const literal = sought.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  return text.split(new RegExp(`(${literal})`, "i")).map((part, at) => (at % 2 ? <mark key={at}>{part}</mark> : part));
}

interface LinesProps {
  lines: Line[];
  empty: string;
  /** The text to highlight. */
  sought?: string;
  /** Whether it scrolls to each new last line. */
  isAtEnd?: boolean;
}

export function LogLines({ lines, empty, sought, isAtEnd = true }: LinesProps) {
  const view = useRef<HTMLElement>(null);
  const last = lines.length > 0 && `${lines.length} ${lines.at(-1)?.prefix} ${lines.at(-1)?.text}`;
  useLayoutEffect(() => {
    if (last && isAtEnd) view.current?.scrollTo(0, view.current.scrollHeight);
  }, [last, isAtEnd]);
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll it.
    <section class="log" ref={view} tabIndex={0} aria-label={t("Log")} translate={false}>
      {lines.map((line, at) => (
        <div key={at}>
          {line.prefix && <span class="prefix">{line.prefix} </span>}
          {sought && line.text ? marked(line.text, sought) : line.text || " "}
        </div>
      ))}
      {lines.length === 0 && empty}
    </section>
  );
}

/** The end of a VM's console, or the output of one task or release. The filter applies to the loaded lines. */
export function Log({ path, format }: { path: string; format: "text" | "lines" }) {
  const [isFollowing, setFollowing] = useState(false);
  const [reloads, setReloads] = useState(0);
  const [filter, setFilter] = useState("");
  const log = useLoad(`${path} ${reloads}`, () => load(path, format), isFollowing ? "live" : "once");
  const matches = (line: Line) => `${line.prefix ?? ""} ${line.text}`.toLowerCase().includes(filter.toLowerCase());
  return (
    <div class="stack">
      <div class="toolbar">
        <input
          type="search"
          class="search"
          aria-label={t("Filter")}
          placeholder={t("Filter")}
          onInput={(it) => setFilter(it.currentTarget.value)}
        />
        <Follow isOn={isFollowing} onChange={setFollowing} />
        <button type="button" onClick={() => setReloads(reloads + 1)}>
          {t("Reload")}
        </button>
      </div>
      <Loaded from={log}>
        {(lines) => (
          <LogLines
            lines={lines.filter(matches)}
            empty={lines.length > 0 ? t("No line matches.") : t("The log is empty.")}
          />
        )}
      </Loaded>
    </div>
  );
}
