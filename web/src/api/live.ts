// Keeps the page current: every event of the city, and a timer, make the visible data load again.

import { store } from "../store";
import { type ApiError, asApiError, read, withKey } from "./client";
import { CODED, parse } from "./coded";
import type { Api } from "./types";

/** A burst of events causes one reload. */
const SETTLE_MS = 400;
/** The same for the status, for which the servers probe every service. */
const STATUS_SETTLE_MS = 2000;
/** For what changes without an event, such as load and lag. */
const POLL_MS = 5000;
/** A node that has lost its power closes no connection. */
export const SILENCE_MS = 10_000;

const revision = store(0);
/** As `revision`, but slower and never paused: the page has to notice a server that stops answering during a deletion. */
export const pulse = store(0);
/** Set while a page's own object is being deleted: loading that again could only fail. */
export const isPaused = store(false);

const refreshStatus = () => pulse.set(pulse.get() + 1);
const refreshPage = () => isPaused.get() || revision.set(revision.get() + 1);

export function refresh(): void {
  refreshStatus();
  refreshPage();
}

/** Calls within the delay cause one run. */
function batched(run: () => void, delayMs: number): () => void {
  let isDue = false;
  return () => {
    if (isDue) return;
    isDue = true;
    setTimeout(() => {
      isDue = false;
      run();
    }, delayMs);
  };
}

export interface CityState {
  status: Api["Status"];
  /** When the state was last known to be current, by the browser's clock. */
  currentAt: number;
  answers: boolean;
  /** Why the last status could not be read. */
  error?: ApiError;
  /** The server answers from a state that it has not been able to confirm for some time. */
  isOld?: boolean;
}

/** The loads of the visible page whose last attempt has failed, each with the time of its data if it has any. */
export const failedLoads = store<{ owner: object; error: ApiError; loadedAt?: number }[]>([]);

export function reportLoad(owner: object, failure?: { error: ApiError; loadedAt?: number }): void {
  const others = failedLoads.get().filter((it) => it.owner !== owner);
  if (failure) failedLoads.set([...others, { owner, ...failure }]);
  else if (others.length < failedLoads.get().length) failedLoads.set(others);
}

export const city = store<CityState | undefined>(undefined);

export const hasOneServer = () => city.get()?.status.nodes_total === 1;

/** How many of the wanted replicas the city has servers for. The status warns only below that number. */
export const attainable = (wanted: number) => Math.min(wanted, city.get()?.status.nodes_total ?? wanted);

export async function loadStatus(): Promise<void> {
  try {
    const response = await read("/v1/status", { headers: CODED, signal: AbortSignal.timeout(SILENCE_MS) });
    const status: Api["Status"] = parse(await response.text());
    const ageMs = Number(response.headers.get("X-Scp-Age-Ms"));
    city.set({ status, currentAt: Date.now() - ageMs, answers: true, isOld: ageMs > SILENCE_MS });
  } catch (error) {
    const known = city.get();
    if (!known) throw error;
    // "http" is the error page of a proxy in front of the server.
    const { status, code } = asApiError(error).problem;
    city.set({ ...known, answers: status !== 0 && code !== "http", error: asApiError(error) });
  }
}

/** Returns the function that stops it. A hidden tab holds no stream: browsers allow only six connections to a host. */
export function follow(): () => void {
  let stream: EventSource | undefined;
  const reloads = [batched(refreshPage, SETTLE_MS), batched(refreshStatus, STATUS_SETTLE_MS)];
  const soon = () => {
    for (const reload of reloads) reload();
  };
  const listen = () => {
    const isClosed = !stream || stream.readyState === EventSource.CLOSED;
    if (!isClosed || document.hidden || !city.get()?.answers) return;
    stream = new EventSource(withKey("/v1/events/watch?consistency=stale"));
    for (const name of ["event", "resync"]) stream.addEventListener(name, soon);
  };
  const tick = () => {
    if (document.hidden) return stream?.close();
    listen();
    soon();
  };
  const timer = setInterval(tick, POLL_MS);
  document.addEventListener("visibilitychange", tick);
  // A new page loads its data anyway.
  listen();
  return () => {
    clearInterval(timer);
    document.removeEventListener("visibilitychange", tick);
    stream?.close();
  };
}

/** Runs `load` after every change, never twice at the same time. Returns the function that stops it. */
export function onEveryChange(
  load: () => Promise<unknown>,
  changes = revision,
  first: "now" | "later" = "now",
): () => void {
  let state: "idle" | "loading" | "outdated" | "stopped" = "idle";
  const done = () => {
    if (state === "stopped") return;
    const isOutdated = state === "outdated";
    state = "idle";
    if (isOutdated) run();
  };
  const run = () => {
    const isIdle = state === "idle";
    state = isIdle ? "loading" : "outdated";
    if (isIdle) load().then(done, done);
  };
  const unsubscribe = changes.subscribe(run);
  if (first === "now") run();
  return () => {
    state = "stopped";
    unsubscribe();
  };
}
