// One card for each cause: what is down, what has moved, and the safe next steps.
import { may } from "../api/access";
import { read, url } from "../api/client";
import { LIMIT_MAX, useLoad } from "../api/hooks";
import type { Api } from "../api/types";
import { type Label, t } from "../i18n";
import { partsOf } from "../i18n/said";
import { word } from "../i18n/words";
import { href } from "../route";
import { addServer } from "../screens/server-forms";
import type { Workload } from "../screens/workloads";
import { ActionButton, type Offered } from "../ui/Actions";
import { folded } from "../ui/folded";
import { Said, Sentence } from "../ui/notices";
import { Ago, Link, ManualLink, Phase } from "../ui/parts";
import { fillingOf, type Incident, incidentsOf, isCritical, isPlanned, LOST, subjectOf } from "./incidents";
import { topicOf } from "./topics";

const ROUTES = {
  application: "apps",
  database: "databases",
  share: "shares",
  vm: "vms",
  load_balancer: "load-balancers",
};
const SHOWN_MAX = 8;
const PAGES: Record<string, [Label, () => boolean]> = {
  apps: ["Applications", may.seeWorkloads],
  databases: ["Databases", may.seeWorkloads],
  shares: ["Shares", may.seeWorkloads],
  vms: ["VMs", may.seeWorkloads],
  volumes: ["Volumes", may.seeWorkloads],
  images: ["Images", may.seeWorkloads],
  servers: ["Servers", may.seeServers],
  cities: ["Other cities", may.administer],
  backups: ["Backups", may.administer],
  approvals: ["Approvals", () => true],
  settings: ["Settings", may.administer],
};

function More({ of }: { of: unknown[] }) {
  const { more } = folded(of, SHOWN_MAX);
  return more > 0 ? <li class="muted">{t("and {count} more", { count: more })}</li> : null;
}

/** A caller who may not open a service gets its id in place of its name. */
export const Problems = ({ of }: { of: Api["ServiceProblem"][] }) => (
  <ul class="affected">
    {folded(of, SHOWN_MAX).shown.map((it) => (
      <li key={it.id}>
        {it.name === it.id ? it.id : <Link to={ROUTES[it.kind]} item={it} />}{" "}
        <span class="muted">{word(it.kind === "application" ? "app" : it.kind)}</span> <Phase of={it.state} />{" "}
        <span class="muted">
          <Said text={it.reason} />
        </span>
      </li>
    ))}
    <More of={of} />
  </ul>
);

function Effects({ incident: { problems, moved } }: { incident: Incident }) {
  if (problems.length + moved.length === 0) return null;
  return (
    <div class="effects">
      {problems.length > 0 && (
        <div>
          <h3>{t("Affected now")}</h3>
          <Problems of={problems} />
        </div>
      )}
      {moved.length > 0 && (
        <div class="moved">
          <h3>{t("Moved, and working again")}</h3>
          <ul class="affected">
            {folded(moved, SHOWN_MAX).shown.map(({ kind, item, node }) => (
              <li key={item.id}>
                <Link to={`${kind}s`} item={item} />{" "}
                <span class="muted">
                  {t("{kind}, now on {server}", { kind: word(kind), server: node?.name ?? "" })}
                </span>
              </li>
            ))}
            <More of={moved} />
          </ul>
        </div>
      )}
    </div>
  );
}

/** None of these can lose data. A server is removed on its own page. */
function nextSteps({ cause, warnings, servers, problems }: Incident, workloads: Workload[]): Offered[] {
  const open = (name: string, ...route: string[]) => ({ label: t("Open {name}", { name }), href: href(...route) });
  const route = topicOf(cause.code).route?.split("/") ?? [];
  const [page, maySee] = PAGES[route[0] ?? ""] ?? [];
  const service = workloads.find(({ item }) => item.id === subjectOf(cause));
  const tab = /disk|smart|raid/.test(cause.code) ? ["disks"] : [];
  const objects = [
    ...(service && route[0] !== "backups" ? [open(service.item.name, `${service.kind}s`, service.item.id)] : []),
    ...(route[0] === "servers" ? servers.slice(0, 3).map((it) => open(it.name, "servers", it.id, ...tab)) : []),
  ];
  return [
    ...objects,
    objects.length === 0 && page && maySee?.() && open(t(page), ...route),
    !service && problems.some((it) => it.state === "down") && may.administer() && open(t("Backups"), "backups"),
    cause.code !== "no_quorum" && warnings.some((it) => /^(no_spare_room|vm_pending)$/.test(it.code)) && addServer(),
  ];
}

function titleOf({ cause, servers }: Incident): string {
  const names = servers.map((it) => it.name).join(", ");
  if (isPlanned(cause)) return `${t("In maintenance")}: ${names || subjectOf(cause)}`;
  if (!/^node_(down|silent)$/.test(cause.code) || !names) return t(topicOf(cause.code).title);
  return servers.length === 1
    ? t("Server {names} does not answer", { names })
    : t("Servers {names} do not answer", { names });
}

function Card({ incident, workloads }: { incident: Incident; workloads: Workload[] }) {
  const { cause, warnings } = incident;
  const isLost = LOST.test(cause.code) && !isPlanned(cause) && !cause.remedy?.includes("systemctl restart");
  const hasCommand = partsOf(cause.remedy ?? "").some((it) => it.kind === "code");
  const steps = nextSteps(incident, workloads).filter(Boolean);
  const showsRemedy = !isLost && (!hasCommand || steps.length === 0 || !cause.remedy?.includes("scpctl"));
  return (
    <li class={`incident card stack ${isCritical(incident) ? "bad" : "warn"}`}>
      <div class="row">
        <h2>{titleOf(incident)}</h2>
        {cause.since && <Ago time={cause.since} />}
      </div>
      <p>
        {isLost ? (
          t("Check the power and the cables first. A server rejoins by itself when it starts.")
        ) : (
          <Said text={cause.message} />
        )}
      </p>
      {fillingOf(warnings, subjectOf(cause))
        .filter((it) => it !== cause)
        .map((it) => (
          <p key={it.id}>
            <Said text={it.message} />
          </p>
        ))}
      {showsRemedy && cause.remedy && (
        <p>
          <Said text={cause.remedy} />
        </p>
      )}
      <Effects incident={incident} />
      {LOST.test(cause.code) && warnings.some((it) => it.code.endsWith("_under_replicated")) && (
        <p>{t("Some data has fewer replicas meanwhile. Keep the other servers running.")}</p>
      )}
      <div class="actions">
        {steps.map((step, at) => (
          <ActionButton key={at} action={step} />
        ))}
        <ManualLink page={topicOf(cause.code).manual} />
      </div>
      {(warnings.length > 1 || !showsRemedy) && (
        <details>
          <summary>{t("Details and commands")}</summary>
          {warnings.map((it) => (
            <div key={it.id} class="finding">
              <p>
                <Said text={it.message} />
              </p>
              <p class="muted">
                <Sentence of={partsOf(it.remedy ?? "")} />
              </p>
              <ManualLink page={topicOf(it.code).manual} />
            </div>
          ))}
        </details>
      )}
    </li>
  );
}

const loadEvents = async (): Promise<Api["EventList"]> =>
  (await read(url("/v1/events", { newest: true, limit: LIMIT_MAX }))).json();

export function useIncidents(status: Api["Status"] | undefined, workloads: Workload[]): Incident[] {
  const isFailing = !!status?.warnings.some((it) => it.severity === "critical");
  const events = useLoad(isFailing && may.audit() && "events", loadEvents).data?.items ?? [];
  return status ? incidentsOf(status, workloads, events) : [];
}

export function IncidentList({ incidents, workloads }: { incidents: Incident[]; workloads: Workload[] }) {
  if (incidents.length === 0) return null;
  return (
    <ul class="stack" aria-label={t("Warnings")}>
      {incidents.map((it) => (
        <Card key={it.cause.id} incident={it} workloads={workloads} />
      ))}
    </ul>
  );
}
