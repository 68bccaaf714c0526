// The codes of the sentences in recent responses.
import type { Api } from "./types";

export const CODED = { "X-Scp-Messages": "coded" };
/** More than any page shows. Each reload renews the entries that are in use. */
const ENTRIES_MAX = 20_000;
const codes = new Map<string, Api["CodedMessage"]>();

export const codeOf = (text: string) => codes.get(text);

/** Parses a response, and takes its member `coded` out. */
export function parse<T>(json: string): T {
  const body = JSON.parse(json);
  if (!body?.coded) return body;
  const { coded, ...rest } = body;
  for (const [text, message] of Object.entries<Api["CodedMessage"]>(coded)) {
    codes.delete(text);
    // A sentence that is its own parameter would never finish rendering.
    if (Object.values(message.parameters).every((it) => it.length < text.length)) codes.set(text, message);
  }
  for (const oldest of codes.keys()) {
    if (codes.size <= ENTRIES_MAX) break;
    codes.delete(oldest);
  }
  return rest;
}
