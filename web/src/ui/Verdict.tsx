// The verdict of a service: whether its clients are served, whatever its own phase says.
import { city } from "../api/live";
import type { Api, Named } from "../api/types";
import { fillingOf } from "../health/incidents";
import { type Label, t } from "../i18n";
import { phase } from "../i18n/words";
import { useStore } from "../store";
import { Said } from "./notices";
import { Phase } from "./parts";

type Result = Pick<Api["ProbeResult"], "state" | "cause" | "reason" | "remedy">;

export const hasVerdicts = (path: string) => ["apps", "databases", "load-balancers", "vms", "volumes"].includes(path);

const PENDING: Record<Api["PendingChange"], Label> = {
  release: "Deploying",
  release_at_start: "New release at the next start",
  size_at_start: "New size at the next start",
  upgrade: "Upgrading",
  restore: "Data is being restored",
};

/** The status names the failing services, and stands in for a verdict that is not loaded. */
const resultOf = ({ id, verdict }: Named): Result | undefined =>
  verdict ?? city.get()?.status.services?.problems.find((it) => it.id === id);

function keywordOf({ state, cause = "" }: Result): string {
  if (["idle", "paused_by_user"].includes(cause)) return cause;
  return state === "degraded" ? "partly_down" : state;
}

/** Own phases of a service that lacks a part. They are shown beside its verdict, since its clients may still be served. */
const INCOMPLETE = ["degraded", "lacks_replica"];

/** A service's verdict, unless its own phase says the same more exactly, or is newer: a verdict waits for probes. */
export function shownPhase(item: Named, own?: string): string | undefined {
  const result = resultOf(item);
  if (!result || !own) return own ?? (result && keywordOf(result));
  if (INCOMPLETE.includes(own)) return keywordOf(result);
  if (["working", "stopped"].includes(result.state) || ["stopping", "stopped", "deleting"].includes(own)) return own;
  return result.state === "starting" && phase(own).tone === "busy" ? own : keywordOf(result);
}

export function ServicePhase({ item, own }: { item: Named; own?: string }) {
  useStore(city);
  const shown = shownPhase(item, own);
  if (!shown) return null;
  const pending = item.verdict?.pending.map((it) => t(PENDING[it])).filter((text) => text !== phase(shown).text);
  return (
    <span class="inline-list">
      <Phase of={shown} />
      {own && shown === "working" && INCOMPLETE.includes(own) && <Phase of={own} />}
      {item.quiet && <span class="badge idle">{t("Quiet")}</span>}
      {pending?.map((text) => (
        <span key={text} class="badge busy long">
          {text}
        </span>
      ))}
    </span>
  );
}

/** A service that will soon be full still works, so its badge does not show that. */
export function Filling({ id }: { id: string }) {
  const warnings = fillingOf(useStore(city)?.status.warnings ?? [], id);
  if (warnings.length === 0) return null;
  return (
    <div class="notice warn">
      <p>
        <strong>{t("Running out of space")}</strong>
      </p>
      {warnings.map((warning) => (
        <p key={warning.id} class="capitalised">
          <Said text={warning.message} />
        </p>
      ))}
    </div>
  );
}

/** Why the badge shows the verdict. A start needs an explanation only where there is no own phase: a load balancer's check fails. */
export function Verdict({ item, own }: { item: Named; own?: string }) {
  useStore(city);
  const result = resultOf(item);
  if (!result?.reason || (result.state === "starting" && own) || shownPhase(item, own) !== keywordOf(result))
    return null;
  return (
    <div class={`notice ${["down", "degraded"].includes(result.state) ? "bad" : "warn"}`} role="status">
      <p>
        <strong>{phase(keywordOf(result)).text}</strong>: <Said text={result.reason} />
      </p>
      {result.remedy && (
        <p>
          <Said text={result.remedy} />
        </p>
      )}
    </div>
  );
}
