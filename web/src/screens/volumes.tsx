// Volumes and shares. To the API a share is a volume.
import { may } from "../api/access";
import { send, url } from "../api/client";
import { attainable } from "../api/live";
import type { Api, Volume } from "../api/types";
import { gibToMib, inProject, on, option, size } from "../forms/command";
import { lifecycle, type Place, pathOf } from "../forms/common";
import {
  action,
  advanced,
  destructive,
  nameField,
  numberField,
  objectField,
  orNone,
  projectField,
  selectField,
  sizeField,
  thenOpen,
  thenShow,
} from "../forms/model";
import { t } from "../i18n";
import { mib } from "../i18n/format";
import type { Offered } from "../ui/Actions";
import { eventsTab } from "../ui/Events";
import { Obstacle, placementTab } from "../ui/Explain";
import { History } from "../ui/History";
import { type Kind, screenOf } from "../ui/kind";
import { lazy } from "../ui/lazy";
import { Command, Said } from "../ui/notices";
import { Ago, byServer, Codes, Link, Links, Phase, Section } from "../ui/parts";
import { Table } from "../ui/Table";
import { backupFact, backupsTab } from "./backup";
import { snapshotName } from "./vm-clone";
import { imageField } from "./vm-forms";
import { encryption, replicaPhase } from "./workloads";

const VOLUMES: Place = { path: "volumes", noun: "volume" };
const SHARES: Place = { path: "volumes", route: "shares", noun: "share" };

const inSync = (volume: Volume) => volume.replicas.filter((it) => it.up && it.in_sync).length;

export function volumePhase(volume: Volume): string {
  // The replicas of a new volume are placed one at a time, and have a format once their servers have created them.
  const isNew = volume.replicas.every((it) => it.up && !it.format);
  if (isNew && inSync(volume) < attainable(volume.wanted_replicas)) return "pending";
  if (inSync(volume) === 0) return "unavailable";
  return inSync(volume) < attainable(volume.wanted_replicas) ? "degraded" : "ready";
}

function create(place: Place, label: string) {
  const share = place === SHARES;
  return action(label, () => ({
    title: label,
    fields: {
      name: nameField(),
      project: projectField(),
      size: sizeField(t("Size"), share ? 1024 : 10_240, "size_mib"),
      vm: !share && orNone(objectField(t("Attach to a VM"), "/v1/vms")),
      image: !share && advanced(orNone(imageField())),
      replicas: advanced(numberField(t("Replicas"), 2, 1, 3)),
    },
    command: (it) => [
      [
        place.noun,
        "create",
        it.name,
        "--size",
        size(gibToMib(it.size)),
        option("--vm", it.vm),
        option("--from-image", it.image),
      ],
      [it.replicas !== "2" && option("--replicas", it.replicas), inProject(it.project)],
    ],
    async run({ name, project, ...it }) {
      const volume = await send<Volume>("POST", "/v1/volumes", {
        name,
        project,
        share,
        size_mib: gibToMib(it.size),
        replicas: Number(it.replicas),
        vm: it.vm || undefined,
        image: it.image || undefined,
      } satisfies Api["VolumeCreate"]);
      return thenOpen(place.route ?? place.path, volume.id);
    },
  }));
}

const change = (volume: Volume, body: Api["VolumeChange"]) => send("PATCH", pathOf(VOLUMES, volume), body);

export function attachment(volume: Volume): Offered {
  if (volume.share || volume.boots) return false;
  if (volume.vm) {
    return action(t("Detach"), () => ({
      title: `${t("Detach")}: ${volume.name}`,
      intro: t("Unmount it in the VM first. Its data stays."),
      command: () => on("volume detach", volume),
      run: () => change(volume, { vm: "" }),
    }));
  }
  return action(t("Attach to a VM"), () => ({
    title: `${t("Attach to a VM")}: ${volume.name}`,
    fields: { vm: objectField(t("VM"), "/v1/vms", volume.project?.id) },
    command: ({ vm }) => on("volume attach", volume, vm),
    run: ({ vm }) => change(volume, { vm }),
  }));
}

export const resizeVolume = (volume: Volume) =>
  action(t("Resize"), () => ({
    title: `${t("Resize")}: ${volume.name}`,
    fields: {
      size: {
        ...sizeField(t("Size"), volume.size_mib, "size_mib"),
        min: volume.size_mib / 1024,
        hint: t("It can only grow."),
      },
    },
    command: (it) => on(`${volume.share ? "share" : "volume"} resize`, volume, size(gibToMib(it.size))),
    run: (it) => change(volume, { size_mib: gibToMib(it.size) }),
  }));

const check = (volume: Volume) =>
  action(t("Check its integrity"), () => ({
    title: `${t("Check its integrity")}: ${volume.name}`,
    intro: t(
      "Damaged blocks are repaired from another replica, in the background. Only the command also compares the replicas.",
    ),
    command: () => on("volume check", volume),
    run: () => change(volume, { check: true }),
  }));

/** The last resorts for a volume without an intact replica. */
function salvage(volume: Volume): Offered[] {
  const path = pathOf(VOLUMES, volume);
  const form = (label: string) => ({
    title: `${label}: ${volume.name}`,
    manual: "operating/volumes/damaged-replicas",
    loses: () => t("The damaged or missing data is lost for good. Restoring a backup may lose less."),
    confirm: () => volume.name,
  });
  const damaged = volume.replicas.filter((it) => it.defect).map(({ node }) => ({ value: node.name, text: node.name }));
  const [accept, zero] = [t("Continue with a damaged replica"), t("Replace damaged blocks with zeros")];
  return [
    damaged.length > 0 &&
      volume.replicas.every((it) => it.defect || !it.up || !it.in_sync) &&
      destructive(accept, () => ({
        ...form(accept),
        fields: { node: selectField(t("Server"), damaged) },
        command: ({ node }) => on("volume accept", volume, node),
        run: ({ node }) => send("POST", `${path}/accept`, { node } satisfies Api["ReplicaAccept"]),
      })),
    volume.replicas.some((it) => it.damaged_blocks) &&
      destructive(zero, () => ({
        ...form(zero),
        command: () => on("volume zero-damaged", volume),
        async run() {
          const { offsets } = await send<Api["ZeroedBlocks"]>("POST", `${path}/zero-damaged`);
          return thenShow(<Command label={t("Offsets of the replaced blocks")} line={offsets.join(" ") || "–"} />);
        },
      })),
  ];
}

function reach(volume: Volume) {
  if (!volume.share) return undefined;
  const isPrivate = !!volume.share.private;
  const label = isPrivate ? t("Open to the network") : t("Close to the network");
  return action(label, () => ({
    title: `${label}: ${volume.name}`,
    intro: isPrivate
      ? t("Every VM and application in its network can then read and write all of its files.")
      : t("Only the applications that use it can then reach it. VMs that have mounted it lose access."),
    command: () => on(isPrivate ? "share open" : "share close", volume),
    run: () => send("PATCH", pathOf(SHARES, volume), { private: !isPrivate } satisfies Api["VolumeChange"]),
  }));
}

function actions(volume: Volume) {
  if (!may.change(volume)) return [];
  const place = volume.share ? SHARES : VOLUMES;
  return [
    attachment(volume),
    resizeVolume(volume),
    reach(volume),
    action(t("Take a snapshot"), () => ({
      title: `${t("Take a snapshot")}: ${volume.name}`,
      intro: t("The snapshot becomes an image of the project."),
      fields: { name: nameField(`${volume.name}-${snapshotName()}`) },
      command: ({ name }) => on(`${place.noun} snapshot`, volume, name),
      async run({ name }) {
        const id = crypto.randomUUID();
        await send("PUT", url(`/v1/images/${id}`, { name, project: volume.project?.id, volume: volume.id }));
        return thenOpen("images", id);
      },
    })),
    check(volume),
    ...(may.administer() ? salvage(volume) : []),
    ...lifecycle(place, volume),
  ];
}

const Export = lazy(async () => (await import("./iscsi")).Iscsi);

function Summary({ item }: { item: Volume }) {
  return (
    <>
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
      {!item.share && !item.vm && <Export item={item} />}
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

const both: Omit<Kind<Volume>, keyof Place | "title" | "about"> = {
  owner: "project",
  phase: volumePhase,
  actions,
  columns: () => [
    [t("Size"), (it) => mib(it.size_mib), (it) => it.size_mib],
    [t("Replicas"), replicas],
    [t("Used by"), user],
  ],
  essentials: (it) => [
    !!it.share && [t("Addresses"), <Codes of={[it.share.dns_name, it.share.address]} />],
    [t("Used by"), user(it)],
    [t("Replicas"), replicas(it)],
    backupFact(it),
  ],
  facts: (it) => [
    [t("Size"), mib(it.size_mib)],
    !!it.snapshots_mib && [t("Snapshots"), mib(it.snapshots_mib)],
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
  keep: (it) => !it.share,
  create: () => may.write() && create(VOLUMES, t("Create a volume")),
});

export const shares = screenOf<Volume>({
  ...SHARES,
  ...both,
  title: "Shares",
  about: "File systems that several applications and VMs use at the same time.",
  keep: (it) => !!it.share,
  create: () => may.write() && create(SHARES, t("Create a share")),
});
