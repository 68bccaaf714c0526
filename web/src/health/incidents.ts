// Groups the warnings by their cause, and finds what that cause did to the services.
import type { Api } from "../api/types";
import type { Workload } from "../screens/workloads";

type Warning = Api["Warning"];

export interface Incident {
  cause: Warning;
  /** The cause, then its consequences. */
  warnings: Warning[];
  servers: Api["NodeBrief"][];
  /** Where the services run that have left these servers. */
  moved: Workload[];
  problems: Api["ServiceProblem"][];
}

export const LOST = /^(no_quorum|node_down|node_silent)$/;
const DISK = /^(disk_(faulty|full|hung)|read_only|smart_failing)$/;
const CUT_OFF = /^uplink_down$|(^|_)locked$/;
const TARGET = /^backup_target_(unreachable|hung|full)$/;
const CAUSES = [LOST, DISK, CUT_OFF, TARGET];
/** These sum up many objects, and need not name the server that they miss. */
const SHORTAGE = /_under_replicated$|^(volume|image)_unavailable$|^(vm_pending|no_spare_room|services_unchecked)$/;
const CONSEQUENCE = /_(unavailable|degraded|failing|needs_help|lagging|held|unconfirmed)$|^backup_(failed|overdue)$/;
const FILLING = /^(share|volume|database)_(fills_up|runs_out)$/;
/** A database fails over before its server is declared down. */
const DETECTION_MS = 60_000;

/** The status does not count a server as failed while it is off for its own maintenance or for the city's. */
export const isPlanned = (warning: Warning) =>
  /^node_(down|silent)$/.test(warning.code) && warning.severity !== "critical";

export const isOffForMaintenance = (status: Api["Status"] | undefined, server: string) =>
  !!status?.warnings.some((it) => isPlanned(it) && subjectOf(it) === server);

const mentions = (text: string, name: string) => text.split(/[\s,:;()]+/).includes(name);
/** The id or name of what a warning is about. */
export const subjectOf = (warning: Warning) => warning.id?.split(":")[1] ?? "";
/** The warnings that this share, volume or database will soon be full. */
export const fillingOf = (warnings: Warning[], id: string) =>
  warnings.filter((it) => FILLING.test(it.code) && subjectOf(it) === id);
const targetOf = (warning: Warning) => warning.messages?.[0]?.parameters.target;
const serversOf = (status: Api["Status"], warnings: Warning[]) =>
  status.nodes
    .filter(({ name }) => warnings.some((it) => mentions(it.message, name)))
    .sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));

function nodeOf({ details }: Api["Event"]): string | undefined {
  const node = details.node as string | Api["Reference"] | undefined;
  return typeof node === "string" ? node : node?.id;
}

/** The services that were taken off these servers, and where they work now. */
function displaced(servers: Set<string | undefined>, events: Api["Event"][], workloads: Workload[]) {
  const left = (kinds: RegExp) =>
    new Set(events.filter((it) => kinds.test(it.kind) && servers.has(nodeOf(it))).map((it) => it.subject.id));
  const ids = left(/^(vm_evacuated|primary_halted|instance_failed)$/);
  const stale = left(/^replica_stale$/);
  const opened = new Map(events.filter((it) => it.kind === "volume_opened").map((it) => [it.subject.id, nodeOf(it)]));
  const works = ({ kind, item, node, phase }: Workload) =>
    kind === "share"
      ? stale.has(item.id) && opened.get(item.id) === node?.id
      : ids.has(item.id) && ["running", "serving", "healthy"].includes(phase);
  const moved = workloads.filter((it) => !servers.has(it.node?.id) && works(it));
  return { ids, moved: [...new Map(moved.map((it) => [it.item.id, it])).values()] };
}

export function incidentsOf(status: Api["Status"], workloads: Workload[], events: Api["Event"][]): Incident[] {
  // A failure comes first, and takes the consequences that it shares with a maintenance.
  const open = new Set([...status.warnings].sort((a, b) => Number(isPlanned(a)) - Number(isPlanned(b))));
  const take = (test: (it: Warning) => boolean) => [...open].filter((it) => test(it) && open.delete(it));
  const problems = status.services?.problems ?? [];
  const place = (it: Warning) => targetOf(it) ?? serversOf(status, [it])[0]?.name;

  function spreading(cause: Warning, kind: RegExp): Incident {
    const isAlike = (it: Warning) => (kind === LOST ? isPlanned(it) === isPlanned(cause) : place(it) === place(cause));
    const causes = take((it) => kind.test(it.code) && isAlike(it));
    const servers = kind === TARGET ? [] : serversOf(status, causes);
    const ids = new Set<string | undefined>(servers.map((it) => it.id));
    const start = Math.min(...causes.map((it) => Date.parse(it.since ?? status.time))) - DETECTION_MS;
    const { ids: hit, moved } = displaced(
      ids,
      events.filter((it) => Date.parse(it.time) >= start),
      workloads,
    );
    for (const it of workloads) if (ids.has(it.node?.id)) hit.add(it.item.id);
    const concerns = (id: string, text: string) => hit.has(id) || servers.some(({ name }) => mentions(text, name));
    const follows = (it: Warning) => {
      if (kind === TARGET) return CONSEQUENCE.test(it.code) && targetOf(it) === place(cause);
      if (it.since && Date.parse(it.since) < start) return false;
      if (SHORTAGE.test(it.code) && kind === LOST) return true;
      return (SHORTAGE.test(it.code) || CONSEQUENCE.test(it.code)) && concerns(subjectOf(it), it.message);
    };
    return {
      cause,
      warnings: [...causes, ...take(follows)],
      servers,
      moved: moved.filter(({ item }) => !problems.some(({ id }) => id === item.id)),
      problems: problems.filter((it) => concerns(it.id, it.reason)),
    };
  }

  const incidents: Incident[] = [];
  for (const kind of CAUSES) for (const it of open) if (kind.test(it.code)) incidents.push(spreading(it, kind));

  // A service that fails because another does belongs to the other's incident, so it comes last.
  const isDependent = (it: Warning) =>
    problems.some(({ id, origin }) => id === subjectOf(it) && origin && origin !== id);
  for (const cause of [...open].sort((a, b) => Number(isDependent(a)) - Number(isDependent(b)))) {
    if (!open.delete(cause)) continue;
    const subject = subjectOf(cause);
    const isService = problems.some(({ id }) => id === subject);
    const dependents = problems.filter(({ id, origin }) => isService && origin === subject && id !== subject);
    const isRelated = (it: Warning) =>
      subjectOf(it) === subject
        ? isService || (FILLING.test(cause.code) && FILLING.test(it.code))
        : it.code.endsWith("_unavailable") && dependents.some(({ id }) => id === subjectOf(it));
    const warnings = [cause, ...take(isRelated)];
    incidents.push({ cause, warnings, servers: serversOf(status, warnings), moved: [], problems: dependents });
  }
  return incidents.sort((a, b) => Number(isCritical(b)) - Number(isCritical(a)));
}

/** Whether a card already says that this service fails. */
export const explains = ({ cause, problems }: Incident, problem: Api["ServiceProblem"]) =>
  problems.includes(problem) || (cause.code.endsWith("_unavailable") && subjectOf(cause) === problem.id);

export const isCritical = (incident: Incident) => incident.warnings.some((it) => it.severity === "critical");
