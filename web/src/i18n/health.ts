// The city's health sentence and the titles of its warnings, from the structured fields.
import type { Api } from "../api/types";
import { isEnglish, type Label, t } from ".";
import type { Tone } from "./words";

export const HEALTH: Record<Api["Health"], { label: Label; tone: Tone }> = {
  healthy: { label: "Healthy", tone: "good" },
  warned: { label: "Works, with warnings", tone: "warn" },
  not_highly_available: { label: "Not highly available", tone: "warn" },
  degraded: { label: "Degraded", tone: "bad" },
  unavailable: { label: "No quorum", tone: "bad" },
};

export function survival(status: Api["Status"]): string {
  if (status.health === "unavailable") return t("Workloads keep running; changes and failovers wait.");
  if (status.voters < 3) return t("A city needs three servers to survive the loss of one.");
  if (status.survives === 0) return t("Losing one more server would lose the quorum.");
  if (status.warnings.some((it) => /^(volume|database)_under_replicated$/.test(it.code)))
    return t("Not all data has its replicas.");
  if (status.warnings.some((it) => it.code === "no_spare_room"))
    return t("Not all VMs would survive the loss of a server.");
  if (status.survives === 1) return t("The city survives the loss of any one server.");
  return t("The city survives the loss of any {count} servers.", { count: status.survives });
}

/** The API's own sentence is English, and has more detail than its fields. */
export function healthSentence(status: Api["Status"]): string {
  if (isEnglish()) return status.sentence;
  const servers = t("Servers up: {up} of {total}.", { up: status.nodes_up, total: status.nodes_total });
  return `${t(HEALTH[status.health].label)}. ${servers} ${survival(status)}`;
}

/** By the beginning of the warning's code; the first match counts. */
const WARNINGS: [RegExp, Label][] = [
  [/^no_quorum/, "No quorum"],
  [/^node_(down|silent)/, "A server does not answer"],
  [/^no_spare_room/, "No spare capacity"],
  [/^vm_/, "A VM needs attention"],
  [/^(app|route)_/, "An application needs attention"],
  [/^database_/, "A database needs attention"],
  [/^(volume|share|disk|image|backup)_/, "Storage needs attention"],
];

export const warningTitle = (code: string) =>
  t(WARNINGS.find(([pattern]) => pattern.test(code))?.[1] ?? "The city needs attention");
