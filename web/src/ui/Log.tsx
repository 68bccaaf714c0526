// A log. The audit log records every read, so it loads again only on request, or while the user follows it.
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { get, read } from "../api/client";
import { useLoad } from "../api/hooks";
import type { Api } from "../api/types";
import { t } from "../i18n";
import { clock } from "../i18n/format";
import { Loaded } from "./notices";

interface Line {
  prefix?: string;
  text: string;
}

// biome-ignore lint/suspicious/noControlCharactersInRegex: terminal escapes and control characters are what it removes.
const CONTROLS = /\x1b\[[0-9;?]*[a-zA-Z]|\x1b[c78]|[\x00-\x08\x0b-\x1f]/g;

/** Apache writes each byte outside ASCII as \xHH, which makes a PHP application's Greek messages unreadable. */
function unescapeUtf8(text: string): string {
  return text.replace(/(\\x[89a-f][0-9a-f]){2,}/g, (bytes) => {
    try {
      return decodeURIComponent(bytes.replaceAll("\\x", "%"));
    } catch {
      return bytes;
    }
  });
}

async function load(path: string, format: "text" | "lines"): Promise<Line[]> {
  if (format === "text") {
    const text = await (await read(path)).text();
    return text
      ? text
          .trimEnd()
          .split("\n")
          .map((line) => ({ text: line }))
      : [];
  }
  const { lines, unreachable } = await get<Api["AppLog"]>(path);
  const missing = (unreachable ?? []).map((name) => ({
    text: t("The lines of {name} are missing: it does not answer.", { name }),
  }));
  return [
    ...lines.map((it) => ({
      prefix: `${clock(it.time_us / 1000)} ${it.source} ${it.node}`,
      text: unescapeUtf8(it.text),
    })),
    ...missing,
  ];
}

export function Log({
  path,
  format,
  children,
}: {
  path: string;
  format: "text" | "lines";
  children?: ComponentChildren;
}) {
  const [isFollowing, setFollowing] = useState(false);
  const [reloads, setReloads] = useState(0);
  const [filter, setFilter] = useState("");
  const log = useLoad(`${path} ${reloads}`, () => load(path, format), isFollowing ? "live" : "once");
  const view = useRef<HTMLElement>(null);
  useLayoutEffect(() => {
    if (log.data) view.current?.scrollTo(0, view.current.scrollHeight);
  }, [log.data]);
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
        {children}
        <label class="check">
          <input type="checkbox" onChange={(it) => setFollowing(it.currentTarget.checked)} />
          {t("Follow")}
        </label>
        <button type="button" onClick={() => setReloads(reloads + 1)}>
          {t("Reload")}
        </button>
      </div>
      <Loaded from={log}>
        {(lines) => (
          // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll it.
          <section class="log" ref={view} tabIndex={0} aria-label={t("Log")} translate={false}>
            {lines.filter(matches).map((line, at) => (
              <div key={at}>
                {line.prefix && <span class="prefix">{line.prefix} </span>}
                {line.text.replace(CONTROLS, "") || " "}
              </div>
            ))}
            {lines.length === 0 && t("The log is empty.")}
          </section>
        )}
      </Loaded>
    </div>
  );
}
