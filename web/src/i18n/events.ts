// An event's sentence in the user's language, from its kind and details. Other kinds keep the API's English sentence.
import type { Api } from "../api/types";
import { isEnglish, type Label, t } from ".";
import { phase, type Tone, word } from "./words";

/** The first match counts. */
const KINDS: [RegExp, Label][] = [
  [/^release_created$/, "New release"],
  [/^release_live$/, "Release is live"],
  [/^release_failed$/, "Release failed"],
  [/^instance_(unhealthy|failed)$/, "Instance failed"],
  [/^(instance_placed|vm_bound|volume_opened|router_address_moved)$/, "Placed on a server"],
  [/^(vm_evacuated|vm_migrated|eviction_fulfilled)$/, "Moved off a server"],
  [/^node_down$/, "Declared down"],
  [/^node_up$/, "Up again"],
  [/^(node_admitted|join_token_used)$/, "Joined the city"],
  [/^node_drain_started$/, "Draining"],
  [/^primary_halted$/, "Primary stopped"],
  [/^primary_chosen$/, "New primary"],
  [/^(replica|member|image)_assigned$/, "Replica added"],
  [/^(replica_in_sync|member_confirmed|image_replicated)$/, "Replica in sync"],
  [/^(replica_stale|member_unconfirmed|image_replica_failed)$/, "Replica out of date"],
  [/_unassigned$|^image_replica_gone$/, "Replica removed"],
  [/^vm_snapshot_taken$/, "Snapshot taken"],
  [/^(restored|vm_reverted|city_begun_again)$/, "Restored"],
  [/^trashed$/, "Moved to the trash"],
  [/^vm_deletion_started$/, "Deleting"],
  [/^disk_failed$/, "Disk failed"],
  [/(created|initialised)$/, "Created"],
  [/(deleted|^purged|^node_removed|revoked)$/, "Deleted"],
  [/(changed|_set|renamed|resized|labelled|annotated|scaled|raised)$/, "Changed"],
];

export function eventTone({ kind, details }: Api["Event"]): Tone {
  if (kind === "vm_phase_changed") return phase(String(details.to)).tone;
  if (/_(down|failed|unhealthy)$/.test(kind)) return "bad";
  if (/_(stale|unconfirmed|halted|evacuated)$/.test(kind)) return "warn";
  return /_(up|live|chosen|in_sync|confirmed)$/.test(kind) ? "good" : "idle";
}

function happened({ kind, details }: Api["Event"]): string | undefined {
  if (kind === "vm_phase_changed") return phase(String(details.to)).text;
  // Only the English sentence has the new value.
  if (kind === "app_sources_changed") return undefined;
  const label = KINDS.find(([pattern]) => pattern.test(kind))?.[1];
  const node = details.node as { name?: string } | undefined;
  const facts = [node?.name, details.instance, details.release && `#${details.release}`, details.disk].filter(
    (it) => it !== undefined,
  );
  return label && t(label) + (facts.length > 0 ? ` (${facts.join(", ")})` : "");
}

/** `names`: those of deleted objects, by id. */
export function eventSentence(event: Api["Event"], names: Map<string, string>): string {
  if (/^app.settings$/.test(event.subject.kind)) return t("The city's settings for applications were changed");
  // No field has the subject's name. The sentence begins with its kind, and its name or else its id.
  const [subject = "", ...clause] = event.message.slice(event.subject.kind.length + 1).split(" ");
  const name = subject === event.subject.id ? (names.get(subject) ?? subject.slice(0, 8)) : subject;
  const what = isEnglish() ? undefined : happened(event);
  return `${word(event.subject.kind)} ${name}${what ? `: ${what}` : ` ${clause.join(" ")}`}`;
}

export function namesIn(events: Api["Event"][]): Map<string, string> {
  const naming = events.filter((it) => /(created|deleted|purged|removed)$/.test(it.kind) && it.details.name);
  return new Map(naming.map((it) => [it.subject.id, String(it.details.name)]));
}
