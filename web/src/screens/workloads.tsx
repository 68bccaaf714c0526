// The picture of the servers, with what runs on each.

import { may, scope } from "../api/access";
import { url } from "../api/client";
import { LIMIT_MAX, type Loading, scan, useLoad } from "../api/hooks";
import { attainable, city } from "../api/live";
import type { Api, App, Database, Reference, Volume } from "../api/types";
import { isOffForMaintenance } from "../health/incidents";
import { t } from "../i18n";
import { mib } from "../i18n/format";
import { phase, word } from "../i18n/words";
import { href } from "../route";
import { folded } from "../ui/folded";
import { Link, Meter, Phase, Section } from "../ui/parts";
import { shownPhase } from "../ui/Verdict";

/** A VM, or one instance, member or replica of something. */
export interface Workload {
  kind: "app" | "database" | "vm" | "volume" | "share";
  item: Reference;
  node?: Reference | null;
  phase: string;
}

/** An instance, a VM or a primary can look fine while its clients are not served. Replicas show their roles. */
function shown(it: Workload): string {
  const hasClients = ["app", "vm"].includes(it.kind) || it.phase === "serving";
  return (hasClients && phase(it.phase).tone === "good" && shownPhase(it.item, it.phase)) || it.phase;
}

export function vmPhase(vm: Api["Vm"]): string {
  if (vm.node_down) return "unknown";
  if (vm.blocked) return "blocked";
  return vm.paused && vm.phase === "running" ? "paused_by_user" : vm.phase;
}
export const memberPhase = (member: Api["DatabaseMember"]) => (member.up ? member.phase : "unreachable");
export const replicaPhase = (it: Api["VolumeReplica"]) =>
  it.up ? (it.in_sync ? "in_sync" : "resyncing") : "unreachable";
export const encryption = (it: Volume | Database) =>
  ({ encrypted: t("Yes"), converting: t("Encrypting"), unencrypted: t("No") })[it.encryption ?? "unencrypted"];

export const working = (it: Database) =>
  it.members.filter((member) => ["serving", "following"].includes(memberPhase(member))).length;

export function databasePhase(it: Database): string {
  if (it.members.length === 0) return "pending";
  if (it.ready) return working(it) < attainable(it.wanted_members) ? "lacks_replica" : "ready";
  if (it.members.some((member) => !member.up || member.phase === "failing" || member.write_error)) return "unavailable";
  // A new user or setting also clears `ready`, while the database keeps serving.
  const serves = it.members.some((member) => member.phase === "serving");
  return serves && working(it) >= (it.durability === "replicated" ? it.wanted_members : 1) ? "changing" : "starting";
}

export const inSync = (volume: Volume) => volume.replicas.filter((it) => it.up && it.in_sync).length;

export function volumePhase(volume: Volume): string {
  // The replicas of a new volume are placed one at a time, and have a format once their servers have created them.
  const isNew = volume.replicas.every((it) => it.up && !it.format);
  if (isNew && inSync(volume) < attainable(volume.wanted_replicas)) return "pending";
  if (inSync(volume) === 0) return "unavailable";
  return inSync(volume) < attainable(volume.wanted_replicas) ? "lacks_replica" : "ready";
}

async function loadObjects(project: string) {
  const all = <T,>(path: string) => scan<T>(url(`/v1/${path}`, { project }), LIMIT_MAX - 1, () => true);
  const [apps, databases, vms, volumes] = await Promise.all([
    all<App>("apps"),
    all<Database>("databases"),
    all<Api["Vm"]>("vms"),
    all<Volume>("volumes"),
  ]);
  return { apps, databases, vms, volumes };
}

export type Objects = Awaited<ReturnType<typeof loadObjects>>;

function workloadsOf({ apps, databases, vms, volumes }: Objects): Workload[] {
  const parts = <P extends { node: Reference }>(
    kind: Workload["kind"],
    item: Reference,
    of: P[],
    phaseOf: (part: P) => string,
  ): Workload[] => of.map((part) => ({ kind, item, node: part.node, phase: phaseOf(part) }));
  return [
    ...apps.flatMap((app) => parts("app", app, app.instances, (instance) => instance.phase)),
    ...databases.flatMap((database) => parts("database", database, database.members, memberPhase)),
    ...vms.map((vm): Workload => ({ kind: "vm", item: vm, node: vm.node, phase: vmPhase(vm) })),
    ...volumes.flatMap((volume) => parts(volume.share ? "share" : "volume", volume, volume.replicas, replicaPhase)),
  ];
}

export function useWorkloads(): Loading<Workload[]> & { objects?: Objects } {
  const { data, error } = useLoad(may.seeWorkloads() && `workloads ${scope.get()}`, () => loadObjects(scope.get()));
  return { data: data && workloadsOf(data), error, objects: data };
}

/** More would make the picture a list. */
const SHOWN_MAX = 12;

export function WorkloadList({ workloads, limit = SHOWN_MAX }: { workloads: Workload[]; limit?: number }) {
  if (workloads.length === 0) return <p class="muted">{t("Nothing runs here.")}</p>;
  const list = folded(workloads, limit);
  return (
    <ul class="workloads">
      {list.shown.map((it, at) => (
        <li key={at}>
          <span class={`dot ${phase(shown(it)).tone}`} />
          <span>
            <a href={href(`${it.kind}s`, it.item.id)}>{it.item.name}</a> <span class="muted">{word(it.kind)}</span>
          </span>
          <span class="muted">{phase(shown(it)).text}</span>
        </li>
      ))}
      {list.more > 0 && <li class="muted">{t("and {count} more", { count: list.more })}</li>}
    </ul>
  );
}

/** Without a quorum nobody can declare a server down, and only its silence shows. */
export const nodePhase = (node: Pick<Api["NodeBrief"], "phase" | "answers">) =>
  node.phase !== "down" && node.answers === false
    ? "unreachable"
    : node.phase === "draining"
      ? "maintenance"
      : node.phase;

function Server({ node, brief, workloads }: { node: Reference; brief?: Api["NodeBrief"]; workloads?: Workload[] }) {
  const isLost = brief !== undefined && ["down", "unreachable"].includes(nodePhase(brief));
  const isPlanned = isOffForMaintenance(city.get()?.status, node.name);
  const here = workloads
    ?.filter((it) => it.node?.id === node.id)
    .map((it) => (isLost ? { ...it, phase: "unknown" } : it));
  return (
    <li class={isLost && !isPlanned ? "card server lost" : "card server"}>
      <div class="row">
        <h3>
          <Link to="servers" item={node} />
        </h3>
        {brief && <span class="muted">{brief.zone}</span>}
        {brief && <Phase of={isPlanned ? "maintenance" : nodePhase(brief)} />}
      </div>
      {brief && !isLost && (
        <Meter label={t("Memory")} used={brief.allocated.memory_mib} total={brief.offered.memory_mib} format={mib} />
      )}
      {here && <WorkloadList workloads={here} />}
      {!may.seeWorkloads() && brief && (
        <p class="muted">
          {t("VMs")}: {brief.vms}
        </p>
      )}
    </li>
  );
}

export function ServerMap({ status, workloads }: { status: Api["Status"]; workloads: Loading<Workload[]> }) {
  const known = [...status.nodes, ...(workloads.data ?? []).flatMap((it) => it.node ?? [])];
  const nodes = [...new Map(known.map((node) => [node.id, node])).values()];
  nodes.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  const waiting = workloads.data?.filter((it) => !it.node && it.phase === "pending") ?? [];
  if (nodes.length + waiting.length === 0) return null;
  return (
    <Section title={t("Servers")}>
      <ul class="cards" aria-busy={may.seeWorkloads() && !workloads.data && !workloads.error}>
        {nodes.map((node) => (
          <Server
            key={node.id}
            node={node}
            brief={status.nodes.find((it) => it.id === node.id)}
            workloads={workloads.data}
          />
        ))}
        {waiting.length > 0 && (
          <li class="card server">
            <h3>{t("Waiting for a server")}</h3>
            <WorkloadList workloads={waiting} />
          </li>
        )}
      </ul>
    </Section>
  );
}
