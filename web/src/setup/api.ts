// The requests of the browser setup, which node/src/listeners/local/setup.rs describes.
import { ApiError, asApiError, request, sleep, unreachable } from "../api/client";
import type { Api } from "../api/types";
import { t } from "../i18n";
import { store } from "../store";

export interface Offer {
  node_name: string | null;
  disks: Api["Device"][];
  recovery_code: string;
}

export interface Done {
  console: { url: string; fingerprint: string; city: string } | null;
  node_name: string;
  join: string[] | null;
  recovery_code: string | null;
  backup_of: string | null;
  recovery: Api["RecoveryReadiness"] | null;
  warnings: string[];
}

interface Progress {
  step?: string;
  done?: Done;
  problem?: Api["Problem"];
  has_city?: boolean;
}

export const offer = store<Offer | undefined>(undefined);
export const status = store<Progress & { busy?: true; offline?: true; error?: ApiError }>({});

const TICKET = "scp.setup-ticket";
const REQUEST_MS_MAX = 60_000;
const POLL_MS = 1000;
let code = "";

async function post<T>(route: string, ticket = "", body?: unknown): Promise<T> {
  const response = await request(`/setup/${route}`, {
    method: "POST",
    headers: { "X-Scp-Setup-Code": code, "X-Scp-Setup-Ticket": ticket },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(REQUEST_MS_MAX),
  });
  return JSON.parse((await response.text().catch(() => Promise.reject(unreachable()))) || "{}");
}

/** Repeats a request until the server answers. The ticket makes that safe. */
async function persist(route: string, ticket: string, body?: unknown): Promise<Progress> {
  for (; ; await sleep(POLL_MS)) {
    try {
      return await post(route, ticket, body);
    } catch (error) {
      if (asApiError(error).problem.code !== "unreachable") throw error;
      status.set({ busy: true, offline: true });
    }
  }
}

async function follow(ticket: string): Promise<void> {
  for (; ; await sleep(POLL_MS)) {
    const progress = await persist("progress", ticket);
    if (progress.problem && !progress.has_city) sessionStorage.removeItem(TICKET);
    if (progress.step === undefined)
      return status.set({ ...progress, error: progress.problem && new ApiError(progress.problem) });
    status.set({ ...progress, busy: true });
  }
}

/** Runs one piece of work at a time, and shows its failure. */
async function exclusively(work: () => Promise<void>): Promise<void> {
  if (status.get().busy) return;
  status.set({ busy: true });
  try {
    await work();
  } catch (thrown) {
    sessionStorage.removeItem(TICKET);
    const http = asApiError(thrown).problem.status;
    const text = {
      403: t("The code is wrong, or was used already."),
      404: t("The setup was interrupted. Type the code from the server's screen again."),
      409: t("Another browser is setting up this server."),
    }[http];
    if (http === 403 || http === 404) offer.set(undefined);
    status.set(http === 410 ? { has_city: true } : { error: asApiError(text ?? thrown) });
  }
}

export const unlock = (typed: string) =>
  exclusively(async () => {
    code = typed.replace(/[^a-z\d]/gi, "");
    offer.set(await post("offer"));
    status.set({});
  });

export const start = (makeRequest: () => unknown) =>
  exclusively(async () => {
    const [body, ticket] = [makeRequest(), crypto.randomUUID()];
    sessionStorage.setItem(TICKET, ticket);
    await persist("start", ticket, body);
    await follow(ticket);
  });

/** Returns to this tab's attempt after a reload. */
export const resume = () =>
  exclusively(async () => {
    const ticket = sessionStorage.getItem(TICKET);
    return ticket ? follow(ticket) : status.set({});
  });
