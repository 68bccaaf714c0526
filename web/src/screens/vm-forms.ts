// What can be done with a VM.
import { may } from "../api/access";
import { call, url } from "../api/client";
import type { Api, Volume } from "../api/types";
import { gibToMib, inProject, on, option, size, splitList } from "../forms/command";
import { lifecycle, type Place, pathOf } from "../forms/common";
import { editing } from "../forms/edit";
import {
  action,
  advanced,
  checkboxField,
  destructive,
  type Field,
  nameField,
  objectField,
  orNone,
  projectField,
  section,
  sizeField,
  textFileField,
  thenOpen,
  type Values,
} from "../forms/model";
import { operation } from "../forms/operation";
import { secretField, textField } from "../forms/settings";
import { t } from "../i18n";
import { mib } from "../i18n/format";
import { allowOption, fitsAllowOption, readRules, rulesField } from "./firewall-rules";
import { cloneVm, snapshotName } from "./vm-clone";
import {
  advancedHardware,
  caFields,
  cdFields,
  hardwareChange,
  hardwareFields,
  hardwareOptions,
  withZone,
} from "./vm-hardware";

type Vm = Api["Vm"];
export const VMS: Place = { path: "vms", noun: "vm" };

export const resources = (it: Api["Resources"]) => `${it.vcpus} vCPU · ${mib(it.memory_mib)} · ${mib(it.disk_mib)}`;

const flavorField = (preferred: string): Field => ({
  label: t("Size"),
  type: "select",
  source: {
    path: () => "/v1/flavors",
    choice: (it: Api["Flavor"]) => ({
      value: it.name,
      text: `${it.name} (${resources(it.resources)})`,
      rank: it.resources.memory_mib,
    }),
    preferred,
  },
});

/** Marks an ISO image among the choices. No name has a colon. */
const ISO = "iso:";

export const imageField = (kinds: "disks" | "disks and installers" = "disks", project?: string): Field => ({
  label: t("Image"),
  type: "select",
  source: {
    path: () => "/v1/images",
    choice(it: Api["Image"], values) {
      if (it.visibility !== "public" && it.project.id !== (project ?? values.project)) return false;
      // A snapshot has another VM's data.
      if (it.is_snapshot && it.visibility !== "public")
        return { value: it.name, text: t("{name} (snapshot)", { name: it.name }), rank: 2, isNeverDefault: true };
      if (!it.is_iso) return { value: it.name, text: it.name, rank: it.visibility === "public" ? -1 : 0 };
      const text = t("{name} (install on a blank disk)", { name: it.name });
      return kinds !== "disks" && { value: ISO + it.name, text, rank: 1 };
    },
    empty: t("There is no image yet. Upload one under Images."),
  },
});

/** An ISO image goes into the CD drive, and leaves the disk blank. */
function newVm(values: { image: string } & Parameters<typeof hardwareChange>[0]) {
  const hardware = hardwareChange(values);
  if (!values.image.startsWith(ISO)) return { image: values.image, hardware };
  return { image: "", hardware: { ...hardware, cdrom: values.image.slice(ISO.length) } };
}

export const reachFields = (): Record<"public" | "allow", Field> => ({
  public: checkboxField(t("Give it a floating IP"), t("It is then reachable from outside the city.")),
  allow: rulesField(),
});

/** One of the project's ports or volumes that no VM has. */
function unattachedField(label: string, path: string): Field {
  const choice = (it: Api["PortResource"] | Volume) =>
    !it.vm && !("share" in it && it.share) && { value: it.name, text: it.name };
  const source = { path: (values: Values) => url(path, { project: values.project }), choice };
  return orNone({ label, type: "select", source });
}

/** As in scpctl, an existing port comes first. */
function portsOf({ network, address, port }: Values<"network" | "address" | "port">): Api["VmPort"][] {
  const created = network || address ? [{ network: network || undefined, addresses: splitList(address) }] : [];
  return [...(port ? [{ port }] : []), ...created];
}

const base64 = (text: string) =>
  btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));

const newVmFields = () => ({
  name: nameField(),
  project: projectField(),
  image: imageField("disks and installers"),
  flavor: flavorField("small"),
  ...section(t("First start"), {
    keypair: { ...orNone(objectField(t("SSH key"), "/v1/keypairs")), apiName: "keypairs" },
    root_password: secretField(
      t("Password of root"),
      t("For the screen and the serial console. The image needs cloud-init."),
    ),
    user_data: {
      ...textFileField(t("User data")),
      optional: true,
      placeholder: "#cloud-config",
      apiName: "user_data_base64",
    },
  }),
  ...section(t("Disks"), {
    disk: { ...sizeField(t("Disk"), 0, "disk_mib"), initial: "", optional: true, hint: t("Empty: as its size says.") },
    volume: { ...unattachedField(t("Existing volume"), "/v1/volumes"), apiName: "volumes" },
  }),
  ...section(t("Network"), {
    network: orNone(objectField(t("Network"), "/v1/networks"), t("Default")),
    ...reachFields(),
    address: advanced({ ...textField(t("Address")), apiName: "addresses" }),
    port: advanced(unattachedField(t("Existing port"), "/v1/ports")),
  }),
  ...section(t("Hardware"), advancedHardware()),
});

export const createVm = () =>
  may.write() &&
  action(t("Create a VM"), () => ({
    title: t("Create a VM"),
    manual: "operating/vms",
    fields: newVmFields(),
    command: (it) =>
      fitsAllowOption(it.allow) && [
        [
          "vm",
          "create",
          it.name,
          option("--image", newVm(it).image),
          hardwareOptions(newVm(it).hardware),
          option("--flavor", it.flavor),
          option("--keypair", it.keypair),
          option("--root-password-file", it.root_password && "password.txt"),
          option("--user-data", it.user_data && "user-data"),
        ],
        [
          it.public !== "" && "--public",
          allowOption(it.allow),
          option("--network", it.network),
          option("--address", it.address),
          option("--port", it.port),
          option("--volume", it.volume),
        ],
        [option("--disk-size", it.disk && size(gibToMib(it.disk))), inProject(it.project)],
      ],
    requests: ({ name, project, flavor, ...it }) =>
      call("POST", "/v1/vms", {
        name,
        project,
        ...newVm(it),
        flavor,
        keypairs: it.keypair ? [it.keypair] : [],
        public: it.public !== "",
        allow: readRules(it.allow),
        root_password: it.root_password || undefined,
        user_data_base64: it.user_data ? base64(it.user_data) : undefined,
        ports: portsOf(it),
        volumes: it.volume ? [{ volume: it.volume }] : [],
        disk_mib: it.disk ? gibToMib(it.disk) : undefined,
      } satisfies Api["VmCreate"]),
    done: (vm: Vm) => thenOpen("vms", vm.id),
  }));

function power(vm: Vm, verb: "start" | "stop" | "reboot", label: string) {
  return action(label, () => ({
    title: `${label}: ${vm.name}`,
    command: () => on(`vm ${verb}`, vm),
    requests: () => call("POST", `${pathOf(VMS, vm)}/${verb}`),
  }));
}

const act = (vm: Vm, body: Api["VmAction"]) => call("POST", `${pathOf(VMS, vm)}/actions`, body);

const force = (vm: Vm, label: string, kind: Api["VmActionKind"], command: string) =>
  destructive(label, () => ({
    title: `${label}: ${vm.name}`,
    command: () => on(command, vm),
    requests: () => act(vm, { action: kind }),
  }));

const control = (
  vm: Vm,
  label: string,
  kind: "pause" | "unpause" | "lock" | "unlock" | "confirm_resize" | "revert_resize",
) =>
  action(label, () => ({
    title: `${label}: ${vm.name}`,
    command: () => on(`vm ${kind.replace("_", "-")}`, vm),
    requests: () => act(vm, { action: kind }),
  }));

const cancelMigration = (vm: Vm) =>
  ["preparing", "copying"].includes(vm.migration?.phase ?? "") &&
  action(t("Cancel the migration"), () => ({
    title: `${t("Cancel the migration")}: ${vm.name}`,
    command: () => on("vm migrate", vm, "--cancel"),
    requests: () => call("DELETE", `${pathOf(VMS, vm)}/migration`),
  }));

const change = (vm: Vm, body: Api["VmChange"]) => call("PATCH", pathOf(VMS, vm), body);

const resize = (vm: Vm) =>
  editing<Vm, { flavor: string }>(t("Resize"), {
    title: `${t("Resize")}: ${vm.name}`,
    verb: t("Resize"),
    read: pathOf(VMS, vm),
    fields: (now) => ({ flavor: { ...flavorField(now.flavor), initial: now.flavor } }),
    command: ({ flavor }) => on("vm resize", vm, option("--flavor", flavor)),
    requests: (changed) => change(vm, changed),
  });

const rebuild = (vm: Vm) =>
  destructive(t("Rebuild from an image"), () => ({
    title: `${t("Rebuild from an image")}: ${vm.name}`,
    fields: { image: { ...imageField("disks", vm.project.id), initial: vm.image.name } },
    confirm: () => vm.name,
    command: ({ image }) => on("vm rebuild", vm, option("--image", image)),
    requests: ({ image }) => act(vm, { action: "rebuild", image }),
  }));

const changeTimeout = (vm: Vm) =>
  editing<Vm, { shutdown_timeout_s: number | null }>(t("Change the shutdown timeout"), {
    title: `${t("Change the shutdown timeout")}: ${vm.name}`,
    read: pathOf(VMS, vm),
    fields: (now) => ({
      shutdown_timeout_s: {
        ...textField(t("Seconds until it is powered off"), String(now.shutdown_timeout_s ?? "")),
        type: "number",
        placeholder: t("Default"),
      },
    }),
    command: ({ shutdown_timeout_s: seconds }) =>
      on("vm shutdown-timeout", vm, seconds === null ? "default" : `${seconds}s`),
    requests: (changed) => act(vm, { action: "set_shutdown_timeout", ...changed }),
  });

const rename = (vm: Vm) =>
  editing<Vm, { name: string }>(t("Rename"), {
    title: `${t("Rename")}: ${vm.name}`,
    read: pathOf(VMS, vm),
    fields: (now) => ({ name: nameField(now.name) }),
    command: ({ name }, now) => on("vm rename", now, name),
    requests: (changed) => change(vm, changed),
  });

const changeHardware = (vm: Vm) =>
  editing<Vm, Api["HardwareChange"]>(t("Change the hardware"), {
    title: `${t("Change the hardware")}: ${vm.name}`,
    read: pathOf(VMS, vm),
    fields: (now) => ({ ...hardwareFields(now.hardware), ...caFields(now.hardware) }),
    command: (hardware) => on("vm hardware", vm, hardwareOptions(hardware)),
    requests: (hardware) => change(vm, { hardware: withZone(hardware) }),
  });

const changeCd = (vm: Vm) =>
  editing<Vm, Api["HardwareChange"]>(t("Change the CD"), {
    title: `${t("Change the CD")}: ${vm.name}`,
    read: pathOf(VMS, vm),
    fields: (now) => cdFields(vm.project.id, now.hardware),
    command: (hardware) =>
      hardware.cdrom === "" ? !hardware.boot && on("vm eject", vm) : on("vm hardware", vm, hardwareOptions(hardware)),
    requests: (hardware) => change(vm, { hardware }),
  });

const migrate = (vm: Vm) =>
  action(t("Migrate"), () => ({
    title: `${t("Migrate")}: ${vm.name}`,
    fields: {
      to: orNone(
        {
          label: t("Server"),
          type: "select",
          source: {
            path: () => "/v1/nodes",
            choice: (it: Api["Node"]) =>
              it.phase === "up" && it.id !== vm.node?.id && { value: it.name, text: it.name },
          },
        },
        t("Automatic"),
      ),
    },
    command: ({ to }) => on("vm migrate", vm, option("--to", to)),
    requests: ({ to }) =>
      call("POST", `${pathOf(VMS, vm)}/migration`, { to: to || undefined } satisfies Api["VmMigrate"]),
  }));

export function migrationSummary({ migration }: Vm) {
  if (!migration) return undefined;
  const nodes = { from: migration.from.name, to: migration.to.name };
  if (migration.phase === "done") return t("Moved from {from} to {to}.", nodes);
  if (migration.phase === "failed") return `${t("Not moved to {to}.", nodes)} ${migration.error}`;
  return t("Moving from {from} to {to}.", nodes);
}

export function vmActions(vm: Vm) {
  if (!may.change(vm)) return [];
  if (vm.locked) return [control(vm, t("Unlock"), "unlock")];
  const isOff = vm.power === "stopped" || vm.phase === "stopped";
  return [
    isOff ? power(vm, "start", t("Start")) : power(vm, "stop", t("Stop")),
    !isOff && power(vm, "reboot", t("Restart")),
    resize(vm),
    !!vm.resized_from && control(vm, t("Keep the new size"), "confirm_resize"),
    !!vm.resized_from && control(vm, t("Return to the former size"), "revert_resize"),
    vm.phase !== "stopped" && force(vm, t("Power off"), "power_off", "vm stop --force"),
    !isOff && force(vm, t("Force a restart"), "hard_reboot", "vm reboot --hard"),
    vm.paused ? control(vm, t("Resume"), "unpause") : vm.phase === "running" && control(vm, t("Pause"), "pause"),
    control(vm, t("Lock"), "lock"),
    !!vm.volumes?.length && cloneVm(vm),
    may.operate() && vm.phase === "running" && (cancelMigration(vm) || migrate(vm)),
    changeHardware(vm),
    changeCd(vm),
    changeTimeout(vm),
    rename(vm),
    rebuild(vm),
    ...lifecycle(VMS, vm, vm.volumes?.length ? "trash" : "final"),
  ];
}

export const takeSnapshot = (vm: Vm) =>
  may.change(vm) &&
  action(t("Take a snapshot"), () => ({
    title: `${t("Take a snapshot")}: ${vm.name}`,
    fields: { name: nameField(snapshotName()) },
    command: ({ name }) => on("vm snapshot", vm, name),
    requests: ({ name }) => operation(`${pathOf(VMS, vm)}/snapshots`, { name } satisfies Api["VmSnapshotCreate"]),
  }));

export const deleteSnapshot = (vm: Vm, { name }: Api["VmSnapshot"]) =>
  destructive(t("Delete"), () => ({
    title: t("Delete {name}", { name }),
    // The server names the snapshot's disks.
    confirm: () => name,
    command: () => on("vm delete-snapshot", vm, name),
    requests: () => call("DELETE", `${pathOf(VMS, vm)}/snapshots/${name}`),
  }));

export const revert = (vm: Vm, snapshot: Api["VmSnapshot"]) =>
  may.change(vm) &&
  snapshot.complete &&
  destructive(t("Revert"), () => ({
    title: `${t("Revert")}: ${vm.name}`,
    confirm: () => vm.name,
    command: () => on("vm revert", vm, snapshot.name),
    requests: () => call("POST", `${pathOf(VMS, vm)}/revert`, { snapshot: snapshot.name } satisfies Api["VmRevert"]),
  }));
