// The servers' sentences in the user's language, from the codes that came with them.
import { projectName, projects } from "../api/access";
import { codeOf } from "../api/coded";
import { isEnglish, language } from ".";
import { dateMinute, dateTime, number } from "./format";
import { phase, word } from "./words";

export interface Part {
  text: string;
  /** `english`: prose without a translation, such as a program's output. `place`: a page, button or field of the console. */
  kind?: "code" | "english" | "place" | "name";
}

const COMMAND =
  /^(scpctl|systemctl|timedatectl|journalctl|echo|df|dmesg|smartctl|mdadm|cat|iptables-legacy|nft|ip|apt-get) /;
const TIME = /^\d{4}-\d\d-\d\dT[\d:.]+Z$/;
/** A forecast has no seconds. */
const MINUTE = /T\d\d:\d\dZ$/;
const SECONDS = /^[\d.]+ s$/;
/** Two words in a row; not a list of names, or a number with its unit. */
const PROSE = /[a-z]{2} [a-z]/i;

export const capitalised = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

function withCommands(text: string, kind?: "english"): Part[] {
  const pieces = text.split(text.includes("`") ? /`([^`]+)`/ : /((?<=: )scpctl .*$|(?<=\()scpctl [^)]*)/);
  return pieces.map((piece, at) => ({ text: piece, kind: at % 2 === 1 ? "code" : kind }));
}

const isTime = (text: string) => TIME.test(text) && !Number.isNaN(Date.parse(text));
const localTime = (text: string) => (isTime(text) ? (MINUTE.test(text) ? dateMinute : dateTime)(text) : text);

/** Only after "at" and "as of": a time in a command has to stay as it is. */
const withLocalTimes = (part: Part): Part =>
  part.kind === "code" ? part : { ...part, text: part.text.replace(/(?<= at | as of )\S+Z\b/g, localTime) };

function parameter(name: string, value: string): Part[] {
  if (isTime(value)) return [{ text: localTime(value) }];
  if (name.startsWith("duration") && SECONDS.test(value))
    return [{ text: `${number(Number.parseFloat(value))}\u00a0s` }];
  // A refusal knows only the id of a project.
  if (name === "project" && projects().some(({ id }) => id === value)) return [{ text: projectName(value) }];
  if (isEnglish() || isTranslated(value)) return partsOf(value);
  if (name === "state") return [{ text: phase(value).text.toLowerCase() }];
  if (["kind", "class", "covered", "role"].includes(name)) return [{ text: word(value.toLowerCase()) }];
  return partsOf(value);
}

const templateOf = (text: string) => language.get().coded?.[codeOf(text)?.code ?? ""];
export const isTranslated = (text: string) => templateOf(text) !== undefined;

export function partsOf(text: string): Part[] {
  const template = templateOf(text);
  if (template === undefined)
    return COMMAND.test(text)
      ? [{ text, kind: "code" }]
      : withCommands(text, PROSE.test(text) ? "english" : undefined).map(withLocalTimes);
  const value = (name: string) => codeOf(text)?.parameters[name] ?? "";
  return withCommands(/^[A-Z][a-z]* /.test(text) ? capitalised(template) : template).flatMap((part) =>
    part.kind === "code"
      ? { ...part, text: part.text.replace(/\{(\w+)\}/g, (_, name) => value(name)) }
      : part.text.split(/\{(\w+)\}/).flatMap((it, at) => (at % 2 === 1 ? parameter(it, value(it)) : { text: it })),
  );
}

/** As `Said`, where only a string fits. */
export const say = (text: string) =>
  partsOf(text)
    .map((part) => part.text)
    .join("");
