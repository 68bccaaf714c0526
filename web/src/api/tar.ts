// Reads and writes tar archives as slices. Only the headers are read: tar libraries for browsers read every byte.
import { t } from "../i18n";

const BLOCK = 512;
/** As in scpctl. */
const MEMBERS_MAX = 10_000;
const EXTENSION_BYTES_MAX = 1 << 20;

const bytesOf = async (blob: Blob) => new Uint8Array(await blob.arrayBuffer());
const textOf = (bytes: Uint8Array) => new TextDecoder().decode(bytes).split("\0", 1)[0] ?? "";

export const isTar = async (file: Blob) => textOf(await bytesOf(file.slice(257, 262))) === "ustar";

/** Octal, or from 8 GiB on, binary with the first bit set. */
function numberOf(field: Uint8Array): number {
  if (field[0] === 0x80) return field.slice(1).reduce((sum, byte) => sum * 256 + byte, 0);
  return Number(`0o0${textOf(field).trim()}`);
}

function isIntact(header: Uint8Array): boolean {
  const sum = header.reduce((total, byte, at) => total + (at >= 148 && at < 156 ? 0x20 : byte), 0);
  return header.length === BLOCK && sum === numberOf(header.subarray(148, 156));
}

type Extension = { path?: string; size?: string; "GNU.sparse"?: string };

export const needsUnpacking = ({ name }: File) =>
  new Error(t("{name} is compressed or contains sparse files. Unpack it, and choose its files.", { name }));

/** What a GNU long name (`L`) or a pax header (`x`) says about the next member. */
async function extension(kind: string, data: Blob): Promise<Extension> {
  const bytes = await bytesOf(data.slice(0, EXTENSION_BYTES_MAX));
  if (kind === "L") return { path: textOf(bytes) };
  // The values of extended attributes may contain null bytes.
  const text = new TextDecoder().decode(bytes);
  const records = text.matchAll(/^\d+ (path|size|GNU\.sparse)(?:\.\w+)?=(.*)$/gm);
  return Object.fromEntries([...records].map((it) => it.slice(1)));
}

/** The regular files by their names, without directories. */
export async function tarMembers(archive: File): Promise<Map<string, File>> {
  const members = new Map<string, File>();
  const damaged = () =>
    new Error(t("{name} is truncated or damaged. Copy or export it again.", { name: archive.name }));
  let next: Extension = {};
  for (let at = 0, count = 0; at < archive.size; count++) {
    const header = await bytesOf(archive.slice(at, at + BLOCK));
    if (header.every((byte) => byte === 0)) break;
    const kind = textOf(header.subarray(156, 157)) || "0";
    const isExtension = kind === "L" || kind === "x";
    const size = next.size && !isExtension ? Number(next.size) : numberOf(header.subarray(124, 136));
    const data = archive.slice(at + BLOCK, at + BLOCK + size);
    if (!isIntact(header) || data.size !== size || count === MEMBERS_MAX) throw damaged();
    // Such a member lacks the holes of its file. bsdtar writes them by default.
    if (kind === "S" || next["GNU.sparse"]) throw needsUnpacking(archive);
    const name = (next.path ?? textOf(header.subarray(0, 100))).replace(/.*\//s, "");
    if (kind === "0" && members.has(name)) throw damaged();
    if (kind === "0") members.set(name, new File([data], name, { lastModified: archive.lastModified }));
    next = isExtension ? { ...next, ...(await extension(kind, data)) } : {};
    at += BLOCK + Math.ceil(size / BLOCK) * BLOCK;
  }
  return members;
}

export interface Member {
  path: string;
  /** A file, a symbolic link, a directory, or a pax header. */
  kind: "0" | "2" | "5" | "x";
  data: Blob;
  mode?: number;
  modified?: number;
  link?: string;
}

function blocksOf({ path, kind, data, mode = 0o644, modified = 0, link = "" }: Member): BlobPart[] {
  const header = new Uint8Array(BLOCK);
  const put = (at: number, text: string) => new TextEncoder().encodeInto(text, header.subarray(at, at + 100));
  const octal = (value: number, digits: number) =>
    (value >= 0 && value < 8 ** digits ? Math.floor(value) : 0).toString(8).padStart(digits, "0");
  put(0, path);
  put(
    100,
    [octal(mode & 0o777, 7), octal(0, 7), octal(0, 7), octal(data.size, 11), octal(modified / 1000, 11)].join("\0"),
  );
  put(148, kind.padStart(9));
  put(157, link);
  put(257, "ustar\x0000");
  const sum = header.reduce((total, byte) => total + byte, 0);
  put(148, `${octal(sum, 6)}\0`);
  return [header, data, new Uint8Array(-data.size & (BLOCK - 1))];
}

/** A record starts with its own length. */
function paxRecord(pair: string): string {
  const rest = new Blob([pair]).size + 2;
  return `${rest + String(rest + String(rest).length).length} ${pair}\n`;
}

/** A pax archive. It refers to the members' data without copying it. */
export function tarOf(members: Member[]): Blob {
  const parts = members.flatMap((it) => {
    const pairs = [`path=${it.path}`, `size=${it.data.size}`, ...(it.link ? [`linkpath=${it.link}`] : [])];
    return [...blocksOf({ path: "pax", kind: "x", data: new Blob(pairs.map(paxRecord)) }), ...blocksOf(it)];
  });
  return new Blob([...parts, new Uint8Array(2 * BLOCK)]);
}
