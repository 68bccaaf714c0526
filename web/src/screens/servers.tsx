// Servers and their disks.

import { may } from "../api/access";
import { useAll, useItems } from "../api/hooks";
import { city } from "../api/live";
import type { Api } from "../api/types";
import { isOffForMaintenance } from "../health/incidents";
import { t } from "../i18n";
import { country, dateTime, mib, roughly } from "../i18n/format";
import { word } from "../i18n/words";
import { ActionButton } from "../ui/Actions";
import { eventsTab } from "../ui/Events";
import { loadTab } from "../ui/History";
import { type Screen, screenOf } from "../ui/kind";
import { Loaded, Said } from "../ui/notices";
import { Ago, Codes, Meter, Phase, Section } from "../ui/parts";
import { ServerContents, Space } from "../ui/Space";
import { Table } from "../ui/Table";
import { ResourceMeters } from "./Overview";
import {
  addDisk,
  addLogicalVolume,
  addLun,
  addServer,
  approve,
  DrainProgress,
  removeDisk,
  revokeJoinToken,
  serverActions,
  upgradeServers,
} from "./server-forms";
import { NetworkDriver, TunnelEncryption } from "./tunnels";
import { nodePhase, useWorkloads, WorkloadList } from "./workloads";

type Node = Api["Node"];

const phaseOf = (node: Node) =>
  nodePhase({ ...node, answers: city.get()?.status.nodes.find((it) => it.id === node.id)?.answers });

const isPlannedOff = (node: Node) => isOffForMaintenance(city.get()?.status, node.name);

function Summary({ item }: { item: Node }) {
  const workloads = useWorkloads();
  return (
    <>
      <Section title={t("Allocated capacity")}>
        <div class="card meters">
          <ResourceMeters used={item.allocated} total={item.offered} />
        </div>
      </Section>
      {phaseOf(item) !== "down" && <Space node={item.id} />}
      {may.seeWorkloads() && (
        <Section title={t("Workloads")}>
          <Loaded from={workloads}>
            {(all) => (
              <div class="card">
                <WorkloadList workloads={all.filter((it) => it.node?.id === item.id)} limit={200} />
              </div>
            )}
          </Loaded>
        </Section>
      )}
    </>
  );
}

function Disks({ item }: { item: Node }) {
  const disks = useAll<Api["Disk"]>("/v1/disks");
  const devices = useAll<Api["Device"]>(phaseOf(item) !== "down" && `/v1/nodes/${item.id}/devices`);
  return (
    <>
      <Section
        title={t("Disks for volumes")}
        aside={
          phaseOf(item) !== "down" && (
            <div class="actions">
              <ActionButton action={addLun(item)} />
              <ActionButton action={addLogicalVolume(item)} />
            </div>
          )
        }
      >
        <Loaded from={disks}>
          {(all) => (
            <Table
              label={t("Disks for volumes")}
              rows={all.filter((it) => it.node.id === item.id)}
              columns={[
                [t("Name"), (it) => (it.id ? it.name : t("System disk"))],
                [
                  t("Status"),
                  (it) => (
                    <>
                      <Phase of={it.phase} />{" "}
                      {(it.fault ? [it.fault] : it.waits_for)?.map((text) => (
                        <p key={text}>
                          <Said text={text} />
                        </p>
                      ))}
                    </>
                  ),
                ],
                [
                  t("Allocated capacity"),
                  (it) => <Meter label="" used={it.allocated_mib} total={it.offered_mib} format={mib} />,
                ],
                [t("Replicas"), (it) => it.copies + (it.database_members ?? 0)],
                all.some((it) => it.san) && ["SAN", (it) => it.san],
                may.operate() && ["", (it) => <ActionButton action={removeDisk(item, it)} look="small" />],
              ]}
            />
          )}
        </Loaded>
        <p class="hint">{t("Allocated is what replicas have reserved, of the part of a disk that they may use.")}</p>
      </Section>
      {phaseOf(item) !== "down" && <Space node={item.id} />}
      {phaseOf(item) !== "down" && <ServerContents node={item.id} />}
      {phaseOf(item) !== "down" && (
        <Section title={t("Disks that have not been added")}>
          <Loaded from={devices}>
            {(all) => (
              <Table
                label={t("Disks that have not been added")}
                rows={all.filter((it) => !it.disk && !(it.in_use && it.path.startsWith("/dev/loop")))}
                columns={[
                  [t("Name"), (it) => it.name],
                  [t("Size"), (it) => mib(it.size_mib)],
                  [
                    t("Status"),
                    (it) =>
                      it.in_use ? (
                        <p>
                          <Said text={it.in_use} />
                        </p>
                      ) : (
                        t("Unused")
                      ),
                  ],
                  may.operate() && ["", (it) => <ActionButton action={addDisk(item, it)} look="small" />],
                ]}
              />
            )}
          </Loaded>
        </Section>
      )}
    </>
  );
}

function Applicants() {
  const tokens = useItems<Api["JoinToken"]>(may.operate() && "/v1/join-tokens").data ?? [];
  const waiting = tokens.flatMap((it) => (it.applicant && !it.applicant.approved && !it.used_by ? [it.applicant] : []));
  return (
    <>
      {tokens
        .filter((it) => !it.used_by && Date.parse(it.expires_at) > Date.now())
        .map((it) => (
          <div key={it.id} class="notice idle row">
            {t("Unused join token")}.{" "}
            {t("The token admits one server, until {time}.", { time: dateTime(it.expires_at) })}
            <ActionButton action={revokeJoinToken(it)} look="small" />
          </div>
        ))}
      {waiting.map((it) => (
        <div key={it.id} class="notice warn row">
          {t("{name} waits for an administrator's approval.", { name: `${it.name} (${it.address})` })}
          <ActionButton action={approve(it)} />
        </div>
      ))}
    </>
  );
}

const load = loadTab("node");

const Pages = screenOf<Node>({
  path: "nodes",
  route: "servers",
  noun: "node",
  title: "Servers",
  about: "The machines of the city. Each one runs workloads and answers any request.",
  owner: "city",
  phase: (it) => (isPlannedOff(it) ? "maintenance" : phaseOf(it)),
  create: () => [addServer(), upgradeServers()],
  actions: serverActions,
  columns: () => [
    [t("Role"), (it) => word(it.role)],
    [t("Zone"), (it) => it.zone],
    [t("Address"), (it) => <code>{it.api_address}</code>],
    [t("VMs"), (it) => it.vms],
    [t("Memory"), (it) => <Meter label="" used={it.allocated.memory_mib} total={it.offered.memory_mib} format={mib} />],
  ],
  Notice: ({ item }) =>
    item.down ? (
      <p class={isPlannedOff(item) ? "notice idle" : "notice bad"}>
        {isPlannedOff(item) ? t("Switched off for maintenance") : t("Declared down")}: <Ago time={item.down.since} />
      </p>
    ) : (
      item.draining && <DrainProgress node={item} />
    ),
  essentials: (it) => [
    [t("Address"), <code>{it.api_address}</code>],
    [t("Location"), `${it.zone}, ${country(it.country)}`],
  ],
  facts: (it) => [
    [t("Role"), word(it.role)],
    [t("Hardware"), `${it.capacity.vcpus} CPU · ${mib(it.capacity.memory_mib)} · ${mib(it.capacity.disk_mib)}`],
    [
      t("Virtualisation"),
      <>
        {it.compute === "tcg" ? t("Emulation (slow)") : it.compute === "kvm" ? "KVM" : t("None")}{" "}
        <Said text={it.compute_reason} />
      </>,
    ],
    [t("Network driver"), <NetworkDriver node={it.id} />],
    [t("Release"), it.software],
    [t("Databases"), <Codes of={it.engines} />],
    [t("Uptime"), typeof it.live?.uptime_s === "number" && !it.down ? roughly(it.live.uptime_s) : undefined],
  ],
  Summary,
  tabs: () => [load(), { route: "disks", title: t("Disks"), View: Disks }, may.audit() && eventsTab()],
});

export const servers: Screen = {
  ...Pages,
  View: ({ rest, siblings }) => {
    const above = (
      <>
        {siblings}
        <Applicants />
        <TunnelEncryption />
      </>
    );
    return <Pages.View rest={rest} siblings={above} />;
  },
};
