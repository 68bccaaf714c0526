// Volumes and shares. To the API a share is a volume.
import { may } from "../api/access";
import { useAll } from "../api/hooks";
import { attainable } from "../api/live";
import type { Api, Volume } from "../api/types";
import type { Place } from "../forms/common";
import { t } from "../i18n";
import { mib } from "../i18n/format";
import { Availability } from "../ui/Availability";
import { eventsTab } from "../ui/Events";
import { Obstacle, placementTab } from "../ui/Explain";
import { History } from "../ui/History";
import { type Kind, screenOf } from "../ui/kind";
import { lazy } from "../ui/lazy";
import { Command, Said } from "../ui/notices";
import { ListPanel } from "../ui/Panel";
import { Ago, byServer, Codes, Link, Links, Phase, Section, Time } from "../ui/parts";
import { Space, UsedSpace } from "../ui/Space";
import { type Column, Table } from "../ui/Table";
import { backupFact, backupsTab } from "./backup";
import { actions, create, revert, SHARES, VOLUMES } from "./volume-forms";
import { encryption, inSync, replicaPhase, volumePhase } from "./workloads";

export { attachment, resizeVolume } from "./volume-forms";

const Export = lazy(async () => (await import("./iscsi")).Iscsi);

function Snapshots({ item }: { item: Volume }) {
  const { data, error } = useAll<Api["Image"]>(`/v1/volumes/${item.id}/snapshots`);
  // A server's kernel mounts a share's snapshot.
  const mayRevert = may.change(item) && (!item.share || may.operate());
  return (
    <ListPanel
      title={t("Snapshots")}
      empty={t("No snapshot has been taken.")}
      from={{ data: data && [...data].reverse(), error }}
      columns={[
        [t("Name"), (it) => <Link to="images" item={it} />],
        [t("Time"), (it) => <Time time={it.created_at} />],
        [t("Status"), (it) => (it.pending ? <Said text={it.pending} /> : <Phase of={it.phase} />)],
        [t("Expires"), (it) => it.expires_at && <Time time={it.expires_at} />],
      ]}
      rowActions={mayRevert && ((it) => [revert(item, it)])}
    />
  );
}

function Summary({ item }: { item: Volume }) {
  return (
    <>
      <Space id={item.id} />
      {item.share && !item.share.private && (
        <Command
          label={t("Mount it in a VM")}
          line={`mount -t nfs -o vers=4.1,hard,timeo=20,nosuid,nodev ${item.share.address ?? item.share.dns_name}:/ /mnt`}
        />
      )}
      <Section title={t("Replicas")}>
        <Table
          label={t("Replicas")}
          rows={byServer(item.replicas)}
          columns={[
            [t("Server"), (it) => <Link to="servers" item={it.node} />],
            [
              t("Status"),
              (it) => (
                <>
                  <Phase of={replicaPhase(it)} /> <Said text={it.disk_fault} />
                </>
              ),
            ],
            [t("Disk"), (it) => it.disk ?? t("System disk")],
            item.replicas.some((it) => it.damaged_blocks) && [t("Damaged blocks"), (it) => it.damaged_blocks],
            [t("Status since"), (it) => <Ago time={it.since} />],
          ]}
        />
      </Section>
      <Snapshots item={item} />
      {!item.share && !item.vm && <Export item={item} />}
      {item.share && <Availability kind="share" id={item.id} />}
      <History kind="volume" id={item.id} />
    </>
  );
}

const placement = placementTab("volumes");
const replicas = (it: Volume) => t("{used} of {total}", { used: inSync(it), total: it.wanted_replicas });
function user({ share, vm }: Volume) {
  if (!share) return <Link to="vms" item={vm} />;
  if (!share.vms?.length) return <Links to="apps" items={share.apps} />;
  return (
    <>
      {share.apps.length > 0 && <Links to="apps" items={share.apps} />} <Links to="vms" items={share.vms} />
    </>
  );
}

const columns = (label: string): Column<Volume>[] => [
  [t("Size"), (it) => mib(it.size_mib), (it) => it.size_mib],
  [t("Replicas"), replicas],
  [label, user],
];

const both: Omit<Kind<Volume>, keyof Place | "title" | "about" | "columns"> = {
  owner: "project",
  phase: volumePhase,
  actions,
  essentials: (it) => [
    !!it.share && [t("Addresses"), <Codes of={[it.share.dns_name, it.share.address]} />],
    [t("Used by"), user(it)],
    [t("Replicas"), replicas(it)],
    backupFact(it),
  ],
  facts: (it) => [
    [t("Size"), mib(it.size_mib)],
    !!it.share && [t("Grows by itself"), it.share.grows ? t("Yes") : t("No")],
    !!it.snapshots_mib && [t("Snapshots"), mib(it.snapshots_mib)],
    !!it.share && [t("Network"), <Link to="networks" item={it.share.network} />],
    !!it.iops_limit && ["IOPS", `≤ ${it.iops_limit}`],
    !!it.mib_per_s_limit && ["MiB/s", `≤ ${it.mib_per_s_limit}`],
    [t("Encrypted"), encryption(it)],
    !!it.image && [t("Image"), <Link to="images" item={it.image} />],
  ],
  Notice: ({ item }) =>
    item.replicas.length < attainable(item.wanted_replicas) ? (
      <Obstacle route={item.share ? "shares" : "volumes"} id={item.id} />
    ) : null,
  Summary,
  tabs: () => [backupsTab(), placement(), eventsTab()],
};

export const volumes = screenOf<Volume>({
  ...VOLUMES,
  ...both,
  title: "Volumes",
  about: "Disks for VMs, replicated on several servers.",
  columns: () => columns(t("Used by")),
  keep: (it) => !it.share,
  create: () => may.write() && create(VOLUMES, t("Create a volume")),
});

export const shares = screenOf<Volume>({
  ...SHARES,
  ...both,
  title: "Shares",
  about: "File systems that several applications and VMs use at the same time.",
  // Only a share's own page has the VMs that have mounted it.
  columns: () => [[t("Used"), (it) => <UsedSpace id={it.id} />], ...columns(t("Applications"))],
  keep: (it) => !!it.share,
  create: () => may.write() && create(SHARES, t("Create a share")),
});
