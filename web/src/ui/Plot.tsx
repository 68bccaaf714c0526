// A line plot of one or two series. The legend has the newest values, or those under the pointer.
import { useState } from "preact/hooks";
import type { Api } from "../api/types";
import { type Label, t } from "../i18n";
import { bytes, date, dateTime, day, hourMinute, number } from "../i18n/format";

export interface Line {
  label: Label;
  series: Api["HistorySeries"];
}

/** The lines of those series that the history has. */
export const linesOf = (history: Api["History"], labels: Record<string, Label>): Line[] =>
  Object.entries(labels).flatMap(([name, label]) =>
    history.series.filter((series) => series.name === name).map((series) => ({ label, series })),
  );

/** A plot has at least so many steps, however young its object is. */
const STEPS_MIN = 20;

/** The time, in seconds, from which these histories are plotted: their first record, so that a short one fills the width. */
export function plotStart(...histories: Api["History"][]): number {
  const starts = histories.flatMap(({ start, step_s, series }) =>
    series.flatMap(({ values }) => {
      const first = values.findIndex((value) => value !== null);
      return first < 0 ? [] : start + Math.min(first, values.length - 1 - STEPS_MIN) * step_s;
    }),
  );
  return starts.length > 0 ? Math.min(...starts) : 0;
}

/** Without the steps before `time`. */
export function since(history: Api["History"], time: number): Api["History"] {
  const steps = Math.max(0, Math.floor((time - history.start) / history.step_s));
  const series = history.series.map((one) => ({ ...one, values: one.values.slice(steps) }));
  return { ...history, start: history.start + steps * history.step_s, series };
}

export const FORMATS: Record<Api["HistoryUnit"], (value: number) => string> = {
  percent: (value) => `${number(value)}\u00a0%`,
  bytes,
  bytes_per_second: (value) => `${bytes(value)}/s`,
  per_second: (value) => `${number(value)}/s`,
  count: number,
  seconds: (value) => (value < 1 ? `${number(value * 1000)}\u00a0ms` : `${number(value)}\u00a0s`),
};

/** A round value at the top of the axis. */
function ceiling(highest: number, unit: Api["HistoryUnit"]): number {
  // A recorded limit can be a little above its power of two, which must not double the axis.
  if (unit.startsWith("bytes")) return 2 ** Math.ceil(Math.log2(Math.max(highest / 1.01, 1024)));
  const least = Math.max(highest, { percent: 10, seconds: 0.01 }[unit as string] ?? 1);
  const power = 10 ** Math.floor(Math.log10(least));
  return ([1, 2, 5].find((factor) => factor * power >= least) ?? 10) * power;
}

/** Gaps stay gaps. A value between two gaps is a dot, by the line's round cap. */
function trace(values: (number | null)[], top: number): string {
  const point = (value: number, at: number) =>
    `${typeof values[at - 1] === "number" ? "L" : "M"}${at} ${(100 - (value / top) * 100).toFixed(1)}h0`;
  return values.map((value, at) => (value === null ? "" : point(value, at))).join("");
}

interface Props {
  title: string;
  lines: Line[];
  history: Api["History"];
  /** Times in milliseconds that get a vertical line. */
  marks?: number[];
  /** The step under the pointer, for plots that share it. */
  pointer?: [number | undefined, (step: number | undefined) => void];
}

export function Plot({ title, lines, history, marks = [], pointer }: Props) {
  const ownPointer = useState<number>();
  const [pointed, setPointed] = pointer ?? ownPointer;
  const { unit, values } = lines[0]?.series ?? { unit: "count", values: [] };
  const format = FORMATS[unit];
  const known = lines.flatMap((line) => line.series.values).filter((value) => value !== null);
  const highest = Math.max(0, ...known);
  const top = ceiling(highest, unit);
  const last = values.length - 1;
  const timeAt = (at: number) => (history.start + at * history.step_s) * 1000;
  const markAt = (time: number) => `M${Math.min((time / 1000 - history.start) / history.step_s, last)} 0V100`;
  const shownMarks = marks.filter((time) => time >= timeAt(0));
  const days = (history.step_s * last) / 86_400;
  const tick = days > 300 ? date : days > 1.5 ? day : hourMinute;
  const point = ({ currentTarget, clientX }: PointerEvent) => {
    const box = (currentTarget as Element).getBoundingClientRect();
    setPointed(Math.round(((clientX - box.left) / box.width) * last));
  };
  const shown = ({ series }: Line) => {
    const value = pointed === undefined ? series.values.findLast((it) => it !== null) : series.values[pointed];
    return typeof value === "number" ? format(value) : "–";
  };
  const description =
    known.length > 0 ? t("Highest value: {value}", { value: format(highest) }) : t("Nothing recorded yet");
  return (
    <figure class="plot card">
      <figcaption>
        <strong>{title}</strong>
        {lines.map((line, at) => (
          <span key={line.label} class={`legend series-${at}`}>
            {t(line.label)} {known.length > 0 && <b>{shown(line)}</b>}
          </span>
        ))}
      </figcaption>
      <div class="y-axis" aria-hidden="true">
        <span>{known.length > 0 && format(top)}</span>
        <span>{known.length > 0 && format(top / 2)}</span>
        <span>{known.length > 0 && 0}</span>
      </div>
      <div class="canvas">
        <svg
          viewBox={`0 0 ${last} 100`}
          preserveAspectRatio="none"
          role="img"
          aria-label={`${title}. ${description}`}
          onPointerMove={point}
          onPointerLeave={() => setPointed(undefined)}
        >
          <path
            class="grid"
            d={`M0 0H${last}M0 50H${last}M0 100H${last}${pointed === undefined ? "" : `M${pointed} 0V100`}`}
          />
          {shownMarks.length > 0 && <path class="mark" d={shownMarks.map(markAt).join("")} />}
          {lines.map((line, at) => (
            <path key={line.label} class={`series-${at}`} d={trace(line.series.values, top)} />
          ))}
        </svg>
        {known.length === 0 && (
          <span class="muted" aria-hidden="true">
            {description}
          </span>
        )}
      </div>
      <div class="x-axis" aria-hidden="true">
        {pointed === undefined
          ? [0, last / 2, last].map((at) => <span key={at}>{tick(timeAt(at))}</span>)
          : dateTime(timeAt(pointed))}
      </div>
    </figure>
  );
}
