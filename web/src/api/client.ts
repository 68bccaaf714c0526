// Requests to the public API of the node that served the page, with the session's cookie.

import { t } from "../i18n";
import { preference, type Store, store } from "../store";
import { interrupted } from "./bytes";
import { CODED, parse } from "./coded";
import type { Api } from "./types";

export const session = store<Api["Session"] | undefined>(undefined);

export class ApiError extends Error {
  constructor(readonly problem: Pick<Api["Problem"], "status" | "code" | "detail"> & Partial<Api["Problem"]>) {
    super(problem.detail);
  }
}

export function asApiError(error: unknown): ApiError {
  if (error instanceof ApiError) return error;
  return new ApiError({ status: 0, code: "console", detail: error instanceof Error ? error.message : String(error) });
}

export const unreachable = () =>
  new ApiError({ status: 0, code: "unreachable", detail: t("This server does not answer.") });

type Query = Record<string, string | number | boolean | null | undefined>;

/** Adds the parameters that have a value. */
export function url(path: string, query: Query): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== null && value !== "");
  const text = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return text ? `${path}${path.includes("?") ? "&" : "?"}${text}` : path;
}

/** The session's cookie is valid only with this key. Browsers send cookies to all ports, but separate their storage. */
const browserKey = preference("browser-key");
if (!browserKey.get()) browserKey.set(crypto.randomUUID());

/** For requests that cannot have headers. */
export const withKey = (path: string) => url(path, { browser_key: browserKey.get() });

export const socketUrl = (path: string) => `${location.origin.replace(/^http/, "ws")}${withKey(path)}`;

function failure(status: number, body: string): ApiError {
  try {
    const error = new ApiError(parse(body));
    // A wrong password or code is a 401 too, and does not end the session.
    if (status === 401 && !/^(login|totp)_/.test(error.problem.code)) session.set(undefined);
    return error;
  } catch {
    return new ApiError({ status, code: "http", detail: `HTTP ${status}` });
  }
}

export async function request(path: string, init: RequestInit): Promise<Response> {
  const headers = new Headers(init.headers);
  headers.set("X-Scp-Browser-Key", browserKey.get());
  const response = await fetch(path, { ...init, headers }).catch(() => {
    throw unreachable();
  });
  if (!response.ok) throw failure(response.status, await response.text());
  return response;
}

/**
 * Reads the node's own state, which needs no quorum and waits for no election. That state has every change that the node
 * has answered, and every event that it has sent; the status says how old it is.
 */
export const read = (path: string, init: RequestInit = {}) =>
  request(path, { ...init, headers: { ...init.headers, "X-Scp-Consistency": "stale" } });

export const get = async <T>(path: string, headers?: Record<string, string>): Promise<T> =>
  parse(await (await read(path, { headers: { ...CODED, ...headers } })).text());

/** Adds each service's `verdict`. The answer waits for probes, so a page loads it beside its data. */
export const VERDICTS = { "X-Scp-Verdicts": "true" };

/** For evidence and for other cities: an answer that a quorum has confirmed. */
export const getConfirmed = async <T>(path: string, headers?: HeadersInit): Promise<T> =>
  (await request(path, { headers })).json();

/** The present state of an object, with its ETag if the route has one. */
export async function getTagged(path: string) {
  const response = await request(path, { headers: CODED, cache: "no-store" });
  return { body: parse<unknown>(await response.text()), tag: response.headers.get("ETag") ?? undefined };
}

type Method = "POST" | "PUT" | "PATCH" | "DELETE";

/** A changing request, as data. */
export interface Call {
  method: Method;
  path: string;
  body?: unknown;
  ifMatch?: string;
  /** It starts an operation, whose progress the form shows. */
  isOperation?: true;
  /** It answers 202 while the servers test a location, and is repeated with the same key until they are done. */
  testsLocation?: true;
}

export const call = (method: Method, path: string, body?: unknown): Call => ({ method, path, body });

export const changeHeaders = () => ({ ...CODED, "X-CSRF-Token": session.get()?.csrf_token ?? "" });

/** Version 7. The id of a new object follows from the key, and the API lists by id. */
export function orderedUuid(): string {
  const time = Date.now().toString(16).padStart(12, "0");
  return `${time.slice(0, 8)}-${time.slice(8)}-7${crypto.randomUUID().slice(15)}`;
}

/** Whether a change may have been made in spite of this error. */
export const isUncertain = ({ problem }: ApiError) =>
  ["unreachable", "no_quorum", "timeout"].includes(problem.code) || (problem.code === "http" && problem.status >= 500);

/** The idempotency keys of the open form's changes whose outcome is uncertain, by their requests. */
export const unanswered = new Map<string, string>();

type OnOperation = (operation: Api["Operation"]) => void;

const OFFLINE_MS_MAX = 300_000;
const TEST_MS_MAX = 600_000;
export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/** The phase of the release that a push has created. */
const releasePhase = ({ report }: Api["Operation"]) =>
  (report.result as { release_phase?: string } | undefined)?.release_phase;

/**
 * Returns the operation when it has ended. It outlasts a restart of this server, and so does the wait. A push returns with its
 * release, because the application's page shows the rollout and its failure.
 */
async function follow(started: Api["Operation"], onOperation: OnOperation): Promise<Api["Operation"]> {
  let operation = started;
  for (let seenAt = Date.now(); ;) {
    onOperation(operation);
    if (releasePhase(operation)) return { ...operation, error: undefined };
    if (operation.phase !== "running") return operation;
    await sleep(500);
    try {
      operation = await get<Api["Operation"]>(`/v1/operations/${operation.id}`);
      seenAt = Date.now();
    } catch (error) {
      if (!isUncertain(asApiError(error)) || Date.now() - seenAt > OFFLINE_MS_MAX) throw error;
    }
  }
}

/**
 * A repeat of a change whose outcome is uncertain has the same key, so the city makes that change once. `onOperation` gets each
 * state of the operation that the request starts.
 */
export async function sendCall<T = unknown>(
  { method, path, body, ifMatch, testsLocation }: Call,
  onOperation?: OnOperation,
): Promise<T> {
  const change = JSON.stringify([method, path, body]);
  const key = unanswered.get(change) ?? orderedUuid();
  unanswered.delete(change);
  const headers = new Headers({ ...changeHeaders(), "Idempotency-Key": key });
  if (ifMatch) headers.set("If-Match", ifMatch);
  if (body !== undefined) headers.set("Content-Type", "application/json");
  if (onOperation) headers.set("Prefer", "respond-async");
  const keepKey = (error: unknown): never => {
    if (isUncertain(asApiError(error))) unanswered.set(change, key);
    throw error;
  };
  const submit = () => request(path, { method, headers, body: JSON.stringify(body) }).catch(keepKey);
  let response = await submit();
  for (const end = Date.now() + TEST_MS_MAX; testsLocation && response.status === 202; response = await submit()) {
    if (Date.now() > end) throw new Error(t("The location does not answer. Nothing was changed."));
    await sleep(500);
  }
  if (onOperation && response.status === 202) {
    const { error } = await follow(await response.json(), onOperation).catch(keepKey);
    if (error) throw new ApiError(error);
    // A repeat of the request returns the result.
    response = await submit();
  }
  const text = await response.text().catch(() => keepKey(unreachable()));
  return text ? parse(text) : (undefined as T);
}

export const send = <T = unknown>(method: Method, path: string, body?: unknown, onOperation?: OnOperation) =>
  sendCall<T>({ method, path, body }, onOperation);

/** For work that ends with the tab: meanwhile the browser asks before it closes or reloads the page. */
export function needsTab<T>(work: Promise<T>): Promise<T> {
  const ask = (event: Event) => event.preventDefault();
  addEventListener("beforeunload", ask);
  return work.finally(() => removeEventListener("beforeunload", ask));
}

export interface Upload {
  name: string;
  share: Store<number>;
  stop: AbortController;
}

/** This tab's uploads. They outlive their forms, so the top bar shows them. */
export const uploads = store<Upload[]>([]);

/** Lists an upload while it runs. `run` has to stop sending when the user cancels it. */
export function trackUpload<T>(name: string, onProgress: (share: number) => void, run: (it: Upload) => Promise<T>) {
  const entry = { name, share: store(0), stop: new AbortController() };
  entry.share.subscribe(() => onProgress(entry.share.get()));
  const cancelled = new Promise<never>((_, reject) => {
    entry.stop.signal.onabort = () => reject(new Error(t("The upload was cancelled.")));
  });
  uploads.set([...uploads.get(), entry]);
  const unlist = () => uploads.set(uploads.get().filter((it) => it !== entry));
  return needsTab(Promise.race([run(entry), cancelled])).finally(unlist);
}

/** Only XMLHttpRequest reports the progress of an upload in all browsers. */
function sendBytes<T>(method: Method, path: string, id: string, file: Blob, offset: number, { share, stop }: Upload) {
  return new Promise<T>((resolve, reject) => {
    stop.signal.throwIfAborted();
    const transfer = new XMLHttpRequest();
    stop.signal.addEventListener("abort", () => transfer.abort());
    transfer.open(method, path);
    transfer.setRequestHeader("X-Scp-Browser-Key", browserKey.get());
    transfer.setRequestHeader("X-CSRF-Token", session.get()?.csrf_token ?? "");
    if (method === "PATCH") transfer.setRequestHeader("X-Scp-Consistency", "stale");
    transfer.setRequestHeader("X-Scp-Messages", "coded");
    transfer.setRequestHeader("X-Scp-Upload", id);
    transfer.setRequestHeader("Content-Type", "application/octet-stream");
    transfer.upload.onprogress = (event) => share.set((offset + event.loaded) / Math.max(file.size, 1));
    transfer.onerror = () => reject(unreachable());
    transfer.onload = () =>
      transfer.status < 300
        ? resolve(parse(transfer.responseText))
        : reject(failure(transfer.status, transfer.responseText));
    transfer.send(file.slice(offset));
  });
}

const isCut = (error: unknown) => ["unreachable", "slow_body"].includes(asApiError(error).problem.code);

/** Waits until the server answers again. 0: it has lost the upload. */
async function receivedBytes(id: string): Promise<number> {
  for (const end = Date.now() + OFFLINE_MS_MAX; Date.now() < end;) {
    await sleep(1000);
    try {
      return (await get<Api["UploadStatus"]>(`/v1/uploads/${id}`)).received_bytes;
    } catch (error) {
      if (!isCut(error)) return 0;
    }
  }
  throw unreachable();
}

/** Sends a file, and resumes after a cut connection for as long as each attempt delivers more of it. */
export function upload<T>(method: Method, path: string, file: Blob, onProgress: (share: number) => void): Promise<T> {
  const id = crypto.randomUUID();
  const sendFrom = async (method: Method, path: string, offset: number, entry: Upload): Promise<T> => {
    try {
      return await sendBytes<T>(method, path, id, file, offset, entry);
    } catch (error) {
      if (!isCut(error)) throw error;
      const received = await receivedBytes(id);
      // After the last byte, only the response may have been lost.
      if (received <= offset) throw entry.share.get() < 1 ? interrupted() : error;
      return sendFrom("PATCH", `/v1/uploads/${id}?offset=${received}`, received, entry);
    }
  };
  const name = file instanceof File ? file.name : t("Disk");
  return trackUpload(name, onProgress, (entry) => sendFrom(method, path, 0, entry));
}

export function saveFile(name: string, content: string | Blob): void {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
