// The first page: the services, incidents, the checklist and events. When all is well, it fits a window of 1366 by 768.

import { may, projects, scope } from "../api/access";
import { useItems } from "../api/hooks";
import { city } from "../api/live";
import type { Api } from "../api/types";
import { Checklist } from "../health/Checklist";
import { IncidentList, Problems, useIncidents } from "../health/IncidentList";
import { explains, type Incident, LOST } from "../health/incidents";
import { ServiceList } from "../health/ServiceList";
import { t } from "../i18n";
import { country, mib } from "../i18n/format";
import { SERVICE_KINDS, serverSentence, verdict } from "../i18n/health";
import { href } from "../route";
import { useStore } from "../store";
import { ActionButton, type Offered } from "../ui/Actions";
import { Events } from "../ui/Events";
import type { Screen } from "../ui/kind";
import { Loaded, Said } from "../ui/notices";
import { Meter, PageHeader, Section } from "../ui/parts";
import { createDatabase } from "./database-forms";
import { uploadImage } from "./images";
import { addServer } from "./server-forms";
import { createUser } from "./users";
import { createVm } from "./vm-forms";
import { ServerMap, useWorkloads } from "./workloads";

function ServiceCounts({ services }: { services: Api["Services"] }) {
  const kinds = SERVICE_KINDS.flatMap(([key, label, route]) => {
    const counts = services[key];
    return counts?.total ? [{ label, route, ...counts }] : [];
  });
  if (kinds.length === 0) return null;
  return (
    <ul class="service-counts">
      {kinds.map(({ label, route, working, down, degraded = 0, total }) => (
        <li key={label}>
          <span class={`dot ${down + degraded > 0 ? "bad" : working < total ? "warn" : "good"}`} />
          {may.seeWorkloads() ? <a href={href(route)}>{t(label)}</a> : t(label)}{" "}
          <strong>{`${working} / ${total}`}</strong>
        </li>
      ))}
    </ul>
  );
}

function Health({ status, incidents }: { status: Api["Status"]; incidents: Incident[] }) {
  const { services, notes = [], without_outside_backup: count } = status;
  const answers = city.get()?.answers;
  const { text, tone } = answers
    ? verdict(status)
    : { text: t("The present state of the services is unknown."), tone: "warn" };
  const unexplained = services?.problems.filter((it) => !incidents.some((incident) => explains(incident, it)));
  return (
    <div class={`hero card stack ${tone}`}>
      <p class="sentence">{text}</p>
      {answers && services && <ServiceCounts services={services} />}
      {!!unexplained?.length && <Problems of={unexplained} />}
      <p class="muted">
        {answers && serverSentence(status)}{" "}
        {!!count && t("Volumes and databases without a backup outside the servers: {count}.", { count })}
      </p>
      {notes.length > 0 && (
        <details>
          <summary>{t("Notes: {count}", { count: notes.length })}</summary>
          {notes.map((note) => (
            <p key={note} class="finding">
              <Said text={note} />
            </p>
          ))}
        </details>
      )}
    </div>
  );
}

function NextSteps({ status, isEmpty }: { status: Api["Status"]; isEmpty: boolean }) {
  const canStart = isEmpty && may.write();
  const images = useItems(canStart && "/v1/images").data;
  const steps: [Offered, string][] = [
    [
      status.nodes_total < 3 && !may.administer() && addServer(),
      t("A city needs three servers to survive the loss of one."),
    ],
    [
      canStart && { label: t("Deploy an application"), href: href("apps", "deploy") },
      t("Drop a ZIP with PHP, Python, Node or Java code, and get an HTTPS address."),
    ],
    [canStart && createDatabase(), t("PostgreSQL or MariaDB, replicated and backed up.")],
    [
      canStart && images?.length === 0 && uploadImage(),
      t("A VM starts from a disk image, such as Debian's cloud image."),
    ],
    [canStart && !!images?.length && createVm(), t("A server of your own, with a replicated disk.")],
    [isEmpty && createUser(), t("Give each colleague a login, and a role in a project.")],
  ];
  const offered = steps.filter(([action]) => action);
  if (offered.length === 0) return null;
  return (
    <Section title={t("Next steps")}>
      <ul class="cards steps">
        {offered.map(([action, text], at) => (
          <li key={text} class="card step">
            <p>{text}</p>
            <ActionButton action={action} look={at === 0 ? "primary" : undefined} />
          </li>
        ))}
      </ul>
    </Section>
  );
}

export const ResourceMeters = ({ used, total }: { used: Api["Resources"]; total: Api["Resources"] }) => (
  <>
    <Meter label={t("vCPUs")} used={used.vcpus} total={total.vcpus} />
    <Meter label={t("Memory")} used={used.memory_mib} total={total.memory_mib} format={mib} />
    <Meter label={t("Disk")} used={used.disk_mib} total={total.disk_mib} format={mib} />
  </>
);

function Overview() {
  const status = useStore(city)?.status;
  const workloads = useWorkloads();
  const incidents = useIncidents(status, workloads.data ?? []);
  if (!status) return null;
  // The picture of the servers shows what a failure has hit, so it comes before the checklist.
  const isFailing = status.warnings.some((it) => LOST.test(it.code));
  const checklist = may.administer() && status.health !== "unavailable" && (
    <Checklist key="checklist" status={status} />
  );
  const server = status.nodes.find(({ id }) => id === status.answered_by)?.name;
  const about = [
    `${status.city}, ${country(status.country)}`,
    `${t("Release")} ${status.software}`,
    server && t("Answered by {server}", { server }),
  ]
    .filter(Boolean)
    .join(" · ");
  return (
    <>
      <PageHeader title={t("Overview")} about={about} />
      <Health status={status} incidents={incidents} />
      <IncidentList incidents={incidents} workloads={workloads.data ?? []} />
      {!isFailing && checklist}
      <NextSteps status={status} isEmpty={workloads.data?.length === 0} />
      {isFailing && <ServerMap status={status} workloads={workloads} />}
      {may.seeWorkloads() && (
        <Loaded from={{ data: workloads.objects, error: workloads.error }}>
          {(objects) => <ServiceList status={status} objects={objects} />}
        </Loaded>
      )}
      {isFailing && checklist}
      {!may.seeServers() && projects().length === 0 && (
        <p class="notice warn">{t("You have no role in a project yet. An administrator can give you one.")}</p>
      )}
      {may.seeRecords() && (
        <Section title={t("Recent events")} aside={<a href={href("events")}>{t("All events")}</a>}>
          <Events limit={50} highlights={3} project={scope.get()} />
        </Section>
      )}
    </>
  );
}

export const overview: Screen = { route: "", title: "Overview", View: Overview };
