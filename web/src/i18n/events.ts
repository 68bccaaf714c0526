// An event's sentence and colour.
import { codeOf } from "../api/coded";
import type { Api } from "../api/types";
import { t } from ".";
import { capitalised, type Part, partsOf } from "./said";
import { phase, type Tone } from "./words";

/** The bookkeeping of replicas, which the overview leaves out. */
export const isRoutine = ({ kind, subject }: Api["Event"]) =>
  subject.kind === "port" ||
  ["annotated", "node_changed"].includes(kind) ||
  /^(member_|eviction_|volume_opened|replica_(in_sync|stale))|assigned$|^image_replica(ted|_gone)$/.test(kind);

export function eventTone({ kind, details }: Api["Event"]): Tone {
  if (kind === "vm_phase_changed") return phase(String(details.to)).tone;
  if (/_(down|failed|unhealthy)$/.test(kind)) return "bad";
  if (/_(stale|unconfirmed|halted|evacuated)$/.test(kind)) return "warn";
  return /_(up|live|chosen|in_sync|confirmed)$/.test(kind) ? "good" : "idle";
}

/** `names`: those of deleted objects, by id. */
export function eventSentence(event: Api["Event"], names: Map<string, string>): Part[] {
  if (/^app.settings$/.test(event.subject.kind))
    return [{ text: t("The city's settings for applications were changed") }];
  const { id } = event.subject;
  const named = (text: string) => text.replace(id, () => names.get(id) ?? id.slice(0, 8));
  const parts = partsOf(event.message).filter((it) => it.text);
  // A name can be an ordinary word, such as "it", so it has to stand out.
  const name = codeOf(codeOf(event.message)?.parameters.subject ?? "")?.parameters.name;
  const nameAt = parts.findIndex((it) => it.text === name);
  return parts.map((it, at): Part => {
    if (at === nameAt) return { text: named(it.text), kind: "name" };
    return { ...it, text: at === 0 ? capitalised(named(it.text)) : named(it.text) };
  });
}

export function namesIn(events: Api["Event"][]): Map<string, string> {
  const naming = events.filter((it) => /(created|deleted|purged|removed)$/.test(it.kind) && it.details.name);
  return new Map(naming.map((it) => [it.subject.id, String(it.details.name)]));
}
