// What can be done with a volume or a share.
import { may } from "../api/access";
import { call, url } from "../api/client";
import type { Api, Database, Volume } from "../api/types";
import { gibToMib, inProject, on, option, size } from "../forms/command";
import { lifecycle, type Place, pathOf } from "../forms/common";
import { editing, setting } from "../forms/edit";
import {
  action,
  advanced,
  checkboxField,
  destructive,
  type Field,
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
import type { Offered } from "../ui/Actions";
import { Command } from "../ui/notices";
import { snapshotName } from "./vm-clone";
import { imageField } from "./vm-forms";

export const VOLUMES: Place = { path: "volumes", noun: "volume" };
export const SHARES: Place = { path: "volumes", route: "shares", noun: "share" };

export function create(place: Place, label: string) {
  const share = place === SHARES;
  return action(label, () => ({
    title: label,
    fields: {
      name: nameField(),
      project: projectField(),
      size: sizeField(t("Size"), share ? 1024 : 10_240, "size_mib"),
      grows: share && { ...checkboxField(t("Grows by itself")), initial: "on" },
      vm: !share && orNone(objectField(t("Attach to a VM"), "/v1/vms")),
      network: share && orNone(objectField(t("Network"), "/v1/networks"), t("Default")),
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
        !!it.grows && "--grow",
        option("--vm", it.vm),
        option("--network", it.network),
        option("--from-image", it.image),
      ],
      [it.replicas !== "2" && option("--replicas", it.replicas), inProject(it.project)],
    ],
    requests: ({ name, project, ...it }) =>
      call("POST", "/v1/volumes", {
        name,
        project,
        share,
        size_mib: gibToMib(it.size),
        grows: !!it.grows || undefined,
        replicas: Number(it.replicas),
        vm: it.vm || undefined,
        image: it.image || undefined,
        network: it.network || undefined,
      } satisfies Api["VolumeCreate"]),
    done: (made: Volume) => thenOpen(place.route ?? place.path, made.id),
  }));
}

const change = (volume: Volume, body: Api["VolumeChange"]) => call("PATCH", pathOf(VOLUMES, volume), body);
const placeOf = (volume: Volume) => (volume.share ? SHARES : VOLUMES);

export function attachment(volume: Volume): Offered {
  if (volume.share || volume.boots) return false;
  if (volume.vm) {
    return action(t("Detach"), () => ({
      title: `${t("Detach")}: ${volume.name}`,
      warning: () => t("Unmount it in the VM first."),
      command: () => on("volume detach", volume),
      requests: () => change(volume, { vm: "" }),
    }));
  }
  return action(t("Attach to a VM"), () => ({
    title: `${t("Attach to a VM")}: ${volume.name}`,
    fields: { vm: objectField(t("VM"), "/v1/vms", volume.project?.id) },
    command: ({ vm }) => on("volume attach", volume, vm),
    requests: ({ vm }) => change(volume, { vm }),
  }));
}

export const resizeVolume = (volume: Volume) =>
  editing<Volume, { size_mib: number }>(t("Resize"), {
    title: `${t("Resize")}: ${volume.name}`,
    read: pathOf(VOLUMES, volume),
    fields: (now) => ({
      size_mib: { ...sizeField(t("Size"), now.size_mib), min: now.size_mib / 1024, hint: t("It can only grow.") },
    }),
    command: ({ size_mib }) => on(`${placeOf(volume).noun} resize`, volume, size(size_mib ?? 0)),
    requests: (changed) => change(volume, changed),
  });

const changeReplicas = (volume: Volume) =>
  editing<Volume, { replicas: number }>(t("Change the replicas"), {
    title: `${t("Change the replicas")}: ${volume.name}`,
    read: pathOf(VOLUMES, volume),
    fields: (now) => ({ replicas: numberField(t("Replicas"), now.wanted_replicas, 1, 3) }),
    command: ({ replicas }) => on("volume replicas", volume, String(replicas ?? "")),
    requests: (changed) => change(volume, changed),
  });

const limitField = (label: string, limit?: number | null): Field => ({
  ...numberField(label, limit ?? 0, 0),
  initial: limit?.toString(),
  optional: true,
  hint: t("Empty: no limit."),
  parse: Number,
});

const limit = (volume: Volume) =>
  editing<Volume, Api["VolumeChange"]>(t("Limit its speed"), {
    title: `${t("Limit its speed")}: ${volume.name}`,
    read: pathOf(VOLUMES, volume),
    fields: (now) => ({
      iops_limit: setting("--iops=%", limitField("IOPS", now.iops_limit)),
      mib_per_s_limit: setting("--mib-per-second=%", limitField("MiB/s", now.mib_per_s_limit)),
    }),
    command: on("volume limit", volume),
    requests: (changed) => change(volume, changed),
  });

export const encrypting = (place: Place, item: Volume | Database) =>
  (item.encryption ?? "unencrypted") === "unencrypted" &&
  action(t("Encrypt"), () => ({
    title: `${t("Encrypt")}: ${item.name}`,
    manual: "operating/encryption",
    confirm: () => item.name,
    command: () => on(`${place.noun} encrypt`, item),
    requests: () => call("PATCH", pathOf(place, item), { encrypt: true }),
  }));

const turnIntoShare = (volume: Volume) =>
  action(t("Turn into a share"), () => ({
    title: `${t("Turn into a share")}: ${volume.name}`,
    confirm: () => volume.name,
    command: () => on("share create", volume, "--from-volume", volume.name),
    requests: () => change(volume, { share: true }),
    done: () => thenOpen("shares", volume.id),
  }));

const takeSnapshot = (volume: Volume) =>
  action(t("Take a snapshot"), () => {
    const path = `/v1/images/${crypto.randomUUID()}`;
    return {
      title: `${t("Take a snapshot")}: ${volume.name}`,
      fields: { name: nameField(`${volume.name}-${snapshotName()}`) },
      command: ({ name }) => on(`${placeOf(volume).noun} snapshot`, volume, name),
      requests: ({ name }) => call("PUT", url(path, { name, project: volume.project?.id, volume: volume.id })),
      done: () => thenOpen(placeOf(volume).route ?? VOLUMES.path, volume.id),
    };
  });

export const revert = (volume: Volume, snapshot: Api["Image"]) =>
  destructive(t("Revert"), () => ({
    title: `${t("Revert")}: ${volume.name} → ${snapshot.name}`,
    fields: { purge: advanced(checkboxField(t("Do not keep the present contents"))) },
    confirm: () => volume.name,
    command: ({ purge }) => on(`${placeOf(volume).noun} revert`, volume, snapshot.name, !!purge && "--purge"),
    requests: ({ purge }) => change(volume, { image: snapshot.id, revert: true, purge: !!purge }),
  }));

const check = (volume: Volume) =>
  action(t("Check its integrity"), () => ({
    title: `${t("Check its integrity")}: ${volume.name}`,
    intro: t(
      "Damaged blocks are repaired from another replica, in the background. Only the command also compares the replicas.",
    ),
    command: () => on("volume check", volume),
    requests: () => change(volume, { check: true }),
  }));

/** The last resorts for a volume without an intact replica. */
function salvage(volume: Volume): Offered[] {
  const path = pathOf(VOLUMES, volume);
  const form = (label: string) => ({
    title: `${label}: ${volume.name}`,
    manual: "operating/volumes/damaged-replicas",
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
        requests: ({ node }) => call("POST", `${path}/accept`, { node } satisfies Api["ReplicaAccept"]),
      })),
    volume.replicas.some((it) => it.damaged_blocks) &&
      destructive(zero, () => ({
        ...form(zero),
        command: () => on("volume zero-damaged", volume),
        requests: () => call("POST", `${path}/zero-damaged`),
        done: ({ offsets }: Api["ZeroedBlocks"]) =>
          thenShow(<Command label={t("Offsets of the replaced blocks")} line={offsets.join(" ") || "–"} />),
      })),
  ];
}

function reach(volume: Volume) {
  if (!volume.share) return undefined;
  const isPrivate = !!volume.share.private;
  const label = isPrivate ? t("Open to the network") : t("Close to the network");
  return action(label, () => ({
    title: `${label}: ${volume.name}`,
    command: () => on(isPrivate ? "share open" : "share close", volume),
    requests: () => change(volume, { private: !isPrivate }),
  }));
}

function growth(volume: Volume) {
  if (!volume.share) return undefined;
  const grows = !!volume.share.grows;
  const label = grows ? t("Fix its size") : t("Let it grow by itself");
  return action(label, () => ({
    title: `${label}: ${volume.name}`,
    command: () => on("share set", volume, grows ? "--fixed" : "--grow"),
    requests: () => change(volume, { grows: !grows }),
  }));
}

export function actions(volume: Volume) {
  if (!may.change(volume)) return [];
  return [
    attachment(volume),
    resizeVolume(volume),
    growth(volume),
    reach(volume),
    takeSnapshot(volume),
    changeReplicas(volume),
    may.operate() && limit(volume),
    encrypting(VOLUMES, volume),
    may.operate() && !volume.share && !volume.vm && turnIntoShare(volume),
    check(volume),
    ...(may.administer() ? salvage(volume) : []),
    ...lifecycle(placeOf(volume), volume),
  ];
}
