// The overview's services: one line for each, however many replicas it has.
import { scope } from "../api/access";
import { url, VERDICTS } from "../api/client";
import { LIMIT_MAX, scan, useLoad } from "../api/hooks";
import type { Api, Named } from "../api/types";
import { t } from "../i18n";
import { phase, word } from "../i18n/words";
import { href } from "../route";
import { databasePhase, type Objects, vmPhase, volumePhase } from "../screens/workloads";
import { folded } from "../ui/folded";
import { Section } from "../ui/parts";
import { shownPhase } from "../ui/Verdict";
import { fillingOf } from "./incidents";

/** With the line that counts the others, these fill four rows of three. */
const SHOWN_MAX = 11;
const URGENCY = ["bad", "warn", "busy", "good", "idle"];

/** Those that need attention come first. */
export function servicesOf(
  { apps, databases, vms, volumes }: Objects,
  balancers: Named[],
  warnings: Api["Warning"][] = [],
) {
  const standing = (item: Named, own?: string) => {
    const shown = phase(shownPhase(item, own) ?? "unknown");
    const isFilling = shown.tone === "good" && fillingOf(warnings, item.id).length > 0;
    return isFilling ? { text: t("Running out of space"), tone: "warn" } : shown;
  };
  const lines = <T extends Named>(kind: string, items: T[], own?: (item: T) => string) =>
    items
      .toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }))
      .map((item) => ({ kind, item, ...standing(item, own?.(item)) }));
  const shares = volumes.filter((it) => it.share);
  return [
    ...lines("app", apps, (app) => app.phase),
    ...lines("database", databases, databasePhase),
    ...lines("vm", vms, vmPhase),
    ...lines("load-balancer", balancers),
    ...lines("share", shares, volumePhase),
  ].sort((a, b) => URGENCY.indexOf(a.tone) - URGENCY.indexOf(b.tone));
}

export function ServiceList({ status, objects }: { status: Api["Status"]; objects: Objects }) {
  // A load balancer has no phase besides its verdict.
  const path = url("/v1/load-balancers", { project: scope.get() });
  const hasBalancers = !!status.services?.load_balancers?.total;
  const balancers = useLoad(hasBalancers && path, () => scan<Named>(path, LIMIT_MAX - 1, () => true, VERDICTS));
  const { shown, more } = folded(servicesOf(objects, balancers.data ?? [], status.warnings), SHOWN_MAX);
  if (shown.length === 0) return null;
  return (
    <Section title={t("Services")}>
      <ul class="workloads services card">
        {shown.map(({ kind, item, tone, text }) => (
          <li key={item.id}>
            <span class={`dot ${tone}`} />
            <span>
              <a href={href(`${kind}s`, item.id)}>{item.name}</a> <span class="muted">{word(kind)}</span>
            </span>
            <span class="muted">{text}</span>
          </li>
        ))}
        {more > 0 && <li class="others muted">{t("and {count} more", { count: more })}</li>}
      </ul>
    </Section>
  );
}
