// Hooks that load data. After a failed reload the last data stays, beside the error.
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { type ApiError, asApiError, get, unreachable, url } from "./client";
import { onEveryChange, reportLoad, SILENCE_MS } from "./live";
import type { Page } from "./types";

export interface Loading<T> {
  data?: T;
  error?: ApiError;
}

/** `once` is for reads that the audit log records, or that are expensive. */
type Freshness = "live" | "once";

/** A request that never ends would prevent all later reloads. */
function inTime<T>(work: Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(unreachable()), 3 * SILENCE_MS);
    work.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

/** Loads again when `key` changes, and nothing without a key. */
export function useLoad<T>(key: string | false, load: () => Promise<T>, freshness: Freshness = "live"): Loading<T> {
  const [state, setState] = useState<Loading<T> & { key?: string }>({});
  // `useEffect` would clean up only after the next paint. Until then, the page of a deleted object could load it again.
  // biome-ignore lint/correctness/useExhaustiveDependencies: the key stands for everything that `load` reads.
  useLayoutEffect(() => {
    if (key === false) return undefined;
    let isCurrent = true;
    let loadedAt: number | undefined;
    const succeed = (data: T) => {
      loadedAt = Date.now();
      reportLoad(run);
      setState({ key, data });
    };
    const fail = (error: ApiError) => {
      // The banner covers a caller that ignores the error. That something is absent or forbidden from the start is an
      // answer, and so is the console's own refusal of a file.
      const { status, code } = error.problem;
      const isRefusal = (status >= 400 && status < 500) || (code === "console" && freshness === "once");
      const isAnswer = status === 404 || (loadedAt === undefined && isRefusal);
      reportLoad(run, isAnswer ? undefined : { error, loadedAt });
      setState((old) => ({ ...(old.key === key && old), key, error }));
    };
    const run = (): Promise<unknown> =>
      (freshness === "live" ? inTime(load()) : load()).then(
        (data) => isCurrent && succeed(data),
        (error) => isCurrent && fail(asApiError(error)),
      );
    const stop = freshness === "live" ? onEveryChange(run) : void run();
    return () => {
      isCurrent = false;
      stop?.();
      reportLoad(run);
    };
  }, [key, freshness]);
  return state.key === key ? state : {};
}

export const useGet = <T>(path: string | false, freshness?: Freshness) =>
  useLoad(path, () => get<T>(String(path)), freshness);

/** The API's longest page. */
export const LIMIT_MAX = 1000;

/** All objects of a list: for choices and pictures. */
export const useItems = <T>(path: string | false) =>
  useLoad(path, () => scan<T>(String(path), Number.POSITIVE_INFINITY, () => true));

/** For the few lists that have no pages. */
export const useAll = <T>(path: string | false) => useLoad(path, async () => (await get<Page<T>>(String(path))).items);

/** Reads pages until more than `count` objects match, or the list ends. */
export async function scan<T>(
  path: string,
  count: number,
  matches: (item: T) => boolean,
  headers?: Record<string, string>,
): Promise<T[]> {
  const found: T[] = [];
  let page_token: string | null | undefined;
  do {
    const limit = page_token ? LIMIT_MAX : Math.min(count + 1, LIMIT_MAX);
    const page = await get<Page<T>>(url(path, { limit, page_token }), headers);
    found.push(...page.items.filter(matches));
    page_token = page.next_page_token;
  } while (page_token && found.length <= count);
  return found;
}

const TYPING_MS = 200;

/** The text, once the user has stopped typing. */
export function useSettled(text: string, delayMs = TYPING_MS): string {
  const [settled, setSettled] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(text), delayMs);
    return () => clearTimeout(timer);
  }, [text, delayMs]);
  return settled;
}
