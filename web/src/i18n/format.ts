// Numbers, sizes and times in the user's locale and time zone.
import { language } from ".";

const locale = () => language.get().locale;
const formats = new Map<string, Intl.DateTimeFormat>();

/** Creating a format takes longer than rendering a row. */
function formatTime(time: string | number, options: Intl.DateTimeFormatOptions): string {
  const key = `${locale()}${JSON.stringify(options)}`;
  const format = formats.get(key) ?? new Intl.DateTimeFormat(locale(), options);
  formats.set(key, format);
  return format.format(new Date(time));
}

export const dateTime = (time: string | number) => formatTime(time, { dateStyle: "medium", timeStyle: "medium" });
export const dateMinute = (time: string | number) => formatTime(time, { dateStyle: "medium", timeStyle: "short" });
export const clock = (time: string | number) => formatTime(time, { timeStyle: "medium" });
export const hourMinute = (time: string | number) => formatTime(time, { timeStyle: "short" });
export const day = (time: string | number) => formatTime(time, { day: "numeric", month: "short" });
export const date = (time: string | number) => formatTime(time, { dateStyle: "medium" });
/** A month in UTC, given as `2027-01`. */
export const month = (text: string) => formatTime(`${text}-01`, { month: "long", year: "numeric", timeZone: "UTC" });

/** With three decimals, so that 99.995 does not become 100. */
export const exactPercent = (value: number) => `${value.toLocaleString(locale(), { maximumFractionDigits: 3 })}\u00a0%`;

export function number(value: number): string {
  const size = Math.abs(value);
  return value.toLocaleString(locale(), { maximumFractionDigits: size < 1 ? 2 : size < 100 ? 1 : 0 });
}

export function bytes(count: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(count, 1)) / 10), units.length - 1);
  return `${number(count / 1024 ** power)}\u00a0${units[power]}`;
}

export const mib = (count: number) => bytes(count * 2 ** 20);

/** The largest unit of which there are at least `least`. Days start at two: "yesterday" would claim a date. */
function inLargestUnit(seconds: number, least: number): [number, "day" | "hour" | "minute" | "second"] {
  const size = Math.abs(seconds);
  if (size >= 172_800) return [Math.round(seconds / 86_400), "day"];
  if (size >= least * 3600) return [Math.round(seconds / 3600), "hour"];
  return size >= least * 60 ? [Math.round(seconds / 60), "minute"] : [Math.round(seconds), "second"];
}

const inUnit = (value: number, unit: string) =>
  value.toLocaleString(locale(), { style: "unit", unit, unitDisplay: "short" });

/** For a measured time, such as an age. */
export const roughly = (seconds: number) => inUnit(...inLargestUnit(seconds, 2));

/** Exact to the second, for a setting. */
export function duration(seconds: number): string {
  let rest = Math.round(seconds);
  const parts = Object.entries({ day: 86_400, hour: 3600, minute: 60, second: 1 }).flatMap(([unit, length]) => {
    const count = Math.floor(rest / length);
    rest -= count * length;
    return count > 0 ? inUnit(count, unit) : [];
  });
  return parts.join(" ") || inUnit(0, "second");
}

export function relative(time: string | number): string {
  const seconds = (new Date(time).getTime() - Date.now()) / 1000;
  const [value, unit] = inLargestUnit(seconds, 1);
  return new Intl.RelativeTimeFormat(locale(), { style: "short", numeric: "auto" }).format(value, unit);
}

export function country(code: string): string {
  return /^[A-Z]{2}$/.test(code) ? (new Intl.DisplayNames(locale(), { type: "region" }).of(code) ?? code) : code;
}

export const timeZone = () => new Intl.DateTimeFormat().resolvedOptions().timeZone;

/** As `<input type="datetime-local">` takes it. */
export function localInput(time: number): string {
  return new Date(time - new Date(time).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}

/** RFC 3339 for a local time from such an input; empty if that is not a time. */
export const fromLocalInput = (text: string) => (Number.isNaN(Date.parse(text)) ? "" : new Date(text).toISOString());
