// Files from a backup. docs/api.md describes the records of the response.
import { t } from "../i18n";
import type { FileEntry } from "./app-files";
import { ByteReader, interrupted } from "./bytes";
import { ApiError, read, url } from "./client";
import { type Member, tarOf } from "./tar";
import type { Api } from "./types";

export type FilesQuery = Record<"name" | "project" | "to" | "from" | "path" | "disk" | "partition", string>;

interface Entry {
  path: string | number[];
  kind: FileEntry["kind"];
  size_bytes: number;
  mode: number;
  modified_at?: string | null;
  link?: string | number[] | null;
}

type FileRecord =
  | ({ type: "entry" } & Entry)
  | { type: "data"; bytes: number }
  | { type: "note"; text: string }
  | { type: "error"; problem: Api["Problem"] }
  | { type: "backup" | "heartbeat" | "end" };

/** A name that is not UTF-8 is taken as Latin-1. */
const textOf = (path: string | number[]) => (typeof path === "string" ? path : String.fromCharCode(...path));

async function receive(query: FilesQuery & { list?: true }, onBytes?: (count: number) => void) {
  const { body } = await read(url("/v1/backups/files", query));
  if (!body) throw interrupted();
  const reader = Object.assign(new ByteReader(body.getReader()), { onBytes });
  const entries: (Entry & { parts: Blob[] })[] = [];
  const notes: string[] = [];
  for (;;) {
    const record: FileRecord = JSON.parse(await reader.line());
    if (record.type === "end") return { entries, notes };
    if (record.type === "error") throw new ApiError(record.problem);
    if (record.type === "note") notes.push(record.text);
    if (record.type === "entry") entries.push({ ...record, parts: [] });
    if (record.type === "data") entries.at(-1)?.parts.push(await reader.take(record.bytes));
  }
}

export async function listSaved(query: FilesQuery): Promise<FileEntry[]> {
  const [top, ...entries] = (await receive({ ...query, list: true })).entries;
  if (top?.kind !== "directory") throw new Error(t("This directory does not exist, or cannot be read."));
  return entries.map((it) => ({ name: textOf(it.path), kind: it.kind, size: it.size_bytes, modified: it.modified_at }));
}

/** A directory arrives as a tar archive. Its names come from a guest's disk, so none may lead out of it, or through a link. */
export async function getSaved(query: FilesQuery, onBytes: (count: number) => void) {
  const { entries, notes } = await receive(query, onBytes);
  const kinds = new Map<string, Entry["kind"]>();
  const members = entries.flatMap(({ kind, mode, ...it }, at): Member[] => {
    const [path, data] = [at === 0 ? "." : `./${textOf(it.path)}`, new Blob(it.parts)];
    const isInside = at === 0 || (kinds.get(path.replace(/\/[^/]+$/, "")) === "directory" && !/\/\.\.?$|\0/.test(path));
    if (!isInside || kinds.has(path) || data.size !== it.size_bytes) throw interrupted();
    kinds.set(path, kind);
    if (kind === "special") {
      notes.push(t("{name} is a special file, and is left out.", { name: path }));
      return [];
    }
    const type = ({ file: "0", link: "2", directory: "5" } as const)[kind];
    return [{ path, kind: type, data, mode, modified: Date.parse(it.modified_at ?? ""), link: textOf(it.link ?? "") }];
  });
  const [top] = members;
  if (!top) throw interrupted();
  return { data: top.kind === "0" ? top.data : tarOf(members), isArchive: top.kind !== "0", notes };
}
