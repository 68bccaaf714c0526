// Asks the server what a form's requests would do.
import { ApiError, type Call, changeHeaders, request } from "../api/client";
import { parse } from "../api/coded";
import { SILENCE_MS } from "../api/live";
import type { Api } from "../api/types";

type Consequence = Api["Consequence"];

export interface Preview {
  /** The gravest first. */
  consequences: Consequence[];
  refusal?: ApiError;
  /** The server has not said what all of the requests would do. */
  isUnknown?: boolean;
}

const REQUESTS_MAX = 200;
const IRREVERSIBLE: Consequence["effect"][] = ["deletes", "replaces"];
const GRAVE: Consequence["effect"][] = [...IRREVERSIBLE, "trashes", "interrupts", "leaves_open", "alters"];

export const isGrave = ({ effect }: Consequence) => GRAVE.includes(effect);
export const isIrreversible = ({ effect }: Consequence) => IRREVERSIBLE.includes(effect);

/** Leaves If-Match out: the submission resolves conflicts. */
export async function dryRun(calls: Call[]): Promise<Preview> {
  if (calls.length === 0) return { consequences: [] };
  try {
    const response = await request("/v1/dry-run", {
      method: "POST",
      headers: { ...changeHeaders(), "Content-Type": "application/json" },
      body: JSON.stringify({ requests: calls.map(({ method, path, body }) => ({ method, path, body })) }),
      signal: AbortSignal.timeout(SILENCE_MS),
    });
    const { consequences, refusal } = parse<Api["DryRunResult"]>(await response.text());
    return { consequences, refusal: refusal ? new ApiError(refusal) : undefined };
  } catch {
    return { consequences: [], isUnknown: true };
  }
}

/** For requests that are sent even if another is refused. A dry run ends at a refusal, so the list is halved around it. */
export async function dryRunEach(calls: Call[]): Promise<Preview> {
  if (calls.length <= REQUESTS_MAX) {
    const whole = await dryRun(calls);
    if (!whole.refusal || calls.length === 1) return whole;
  }
  const middle = Math.ceil(calls.length / 2);
  const first = await dryRunEach(calls.slice(0, middle));
  const second = await dryRunEach(calls.slice(middle));
  const rank = (it: Consequence) => (isGrave(it) ? GRAVE.indexOf(it.effect) : GRAVE.length);
  return {
    consequences: [...first.consequences, ...second.consequences].sort((a, b) => rank(a) - rank(b)),
    refusal: first.refusal ?? second.refusal,
    isUnknown: first.isUnknown || second.isUnknown,
  };
}
