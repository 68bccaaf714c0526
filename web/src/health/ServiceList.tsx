// The overview's services: one line for each, however many replicas it has.
import { scope } from "../api/access";
import { url, VERDICTS } from "../api/client";
import { LIMIT_MAX, scan, useGet, useLoad } from "../api/hooks";
import type { Api, Named } from "../api/types";
import { t } from "../i18n";
import { phase, word } from "../i18n/words";
import { href } from "../route";
import { databasePhase, type Objects, vmPhase, volumePhase } from "../screens/workloads";
import { folded } from "../ui/folded";
import { Said } from "../ui/notices";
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
  troubles: Api["AppTrouble"][] = [],
) {
  const causeOf = (item: Named) => troubles.find(({ app }) => app.id === item.id)?.cause.message;
  const standing = (item: Named, own?: string) => {
    const shown = phase(shownPhase(item, own) ?? "unknown");
    if (shown.tone === "good" && causeOf(item)) return { text: t("Has problems"), tone: "warn" };
    const isFilling = shown.tone === "good" && fillingOf(warnings, item.id).length > 0;
    return isFilling ? { text: t("Running out of space"), tone: "warn" } : shown;
  };
  const lines = <T extends Named>(kind: string, items: T[], own?: (item: T) => string) =>
    items
      .toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }))
      .map((item) => ({ kind, item, cause: causeOf(item), ...standing(item, own?.(item)) }));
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
  const troubles = useGet<Api["TroubleList"]>(
    objects.apps.length > 0 && url("/v1/app-troubles", { project: scope.get() }),
  );
  const services = servicesOf(objects, balancers.data ?? [], status.warnings, troubles.data?.items);
  const { shown, more } = folded(services, SHOWN_MAX);
  if (shown.length === 0) return null;
  return (
    <Section title={t("Services")}>
      <ul class="workloads services card">
        {shown.map(({ kind, item, tone, text, cause }) => (
          <li key={item.id}>
            <span class={`dot ${tone}`} />
            <span>
              <a href={href(`${kind}s`, item.id)}>{item.name}</a> <span class="muted">{word(kind)}</span>
            </span>
            <span class="muted">{text}</span>
            {cause && (
              <span class="why muted">
                {t("Likely cause")}: <Said text={cause} />
              </span>
            )}
          </li>
        ))}
        {more > 0 && <li class="others muted">{t("and {count} more", { count: more })}</li>}
      </ul>
    </Section>
  );
}
