// The scpctl command that does what a form does, as a POSIX shell takes it.
import { projectName } from "../api/access";
import type { Named } from "../api/types";

/** Words of a command. Nested lists are flattened, and `false` is left out. */
export type Words = (string | false | undefined | Words)[];

export function quote(word: string): string {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

const flatten = (words: Words): string[] =>
  words.flatMap((word) => (Array.isArray(word) ? flatten(word) : typeof word === "string" ? [word] : []));

export const commandLine = (words: Words) => ["scpctl", ...flatten(words)].map(quote).join(" ");

/** Nothing for an empty value. A value that begins with a dash has to be joined to its option. */
export function option(name: string, value: string | null | undefined): Words {
  if (!value) return [];
  return value.startsWith("-") ? [`${name}=${value}`] : [name, value];
}

/** A file whose name begins with a dash would be taken for an option. */
export const fileArgument = (name: string) => name.replace(/^-/, "./-");

export const inProject = (id: string | undefined) => option("--project", id && projectName(id));

/** `scpctl NOUN VERB NAME MORE... --project P` for an existing object. */
export const on = (verb: string, item: Named, ...more: Words): Words => [
  verb.split(" "),
  item.name,
  more,
  inProject(item.project?.id),
];

export const size = (mib: number) => (mib % 1024 === 0 ? `${mib / 1024}GiB` : `${mib}MiB`);

/** For a form's size in GiB, which may be a fraction. */
export const gibToMib = (gib: string) => Math.round(Number(gib) * 1024);

export const splitList = (text: string) => text.split(/[\s,]+/).filter(Boolean);

const pairsIn = (text: string) =>
  text
    .split(/\r?\n/)
    .filter((line) => line.trim())
    .map((line) => line.split("="));

/** Lines of NAME=VALUE. A value keeps its blanks. */
export const readPairs = (text: string): Record<string, string> =>
  Object.fromEntries(pairsIn(text).map(([name = "", ...value]) => [name.trim(), value.join("=")]));

/** Whether `readPairs` loses nothing of the text. */
export const arePairs = (text: string) =>
  pairsIn(text).every((parts) => parts.length > 1) && Object.keys(readPairs(text)).length === pairsIn(text).length;
