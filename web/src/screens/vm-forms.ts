// What can be done with a VM.
import { may } from "../api/access";
import { send, url } from "../api/client";
import type { Api, Volume } from "../api/types";
import { gibToMib, inProject, on, option, size, splitList } from "../forms/command";
import { lifecycle, type Place, pathOf } from "../forms/common";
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
import { operate } from "../forms/operation";
import { base64, secretField, textField } from "../forms/settings";
import { t } from "../i18n";
import { dateTime, mib } from "../i18n/format";
import { allowOption, fitsAllowOption, readRules, rulesField } from "./firewall-rules";
import { cloneVm, snapshotName } from "./vm-clone";
import { advancedHardware, cdFields, hardwareChange, hardwareFields, hardwareOptions } from "./vm-hardware";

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

export const imageField = (kinds: "disks" | "disks and installers" = "disks"): Field => ({
  label: t("Image"),
  type: "select",
  source: {
    path: () => "/v1/images",
    choice(it: Api["Image"], values) {
      if (it.visibility !== "public" && it.project.id !== values.project) return false;
      // The project's own images include its snapshots, which make a poor default.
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

const newVmFields = () => ({
  name: nameField(),
  project: projectField(),
  image: imageField("disks and installers"),
  flavor: flavorField("small"),
  ...section(t("First start"), {
    keypair: orNone(objectField(t("SSH key"), "/v1/keypairs")),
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
    volume: unattachedField(t("Existing volume"), "/v1/volumes"),
  }),
  ...section(t("Network"), {
    network: orNone(objectField(t("Network"), "/v1/networks"), t("Default")),
    ...reachFields(),
    address: advanced(textField(t("Address"))),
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
    async run({ name, project, flavor, ...it }) {
      const vm = await send<Vm>("POST", "/v1/vms", {
        name,
        project,
        ...newVm(it),
        flavor,
        keypairs: it.keypair ? [it.keypair] : [],
        public: it.public !== "",
        allow: readRules(it.allow),
        root_password: it.root_password || undefined,
        user_data_base64: it.user_data ? await base64(new Blob([it.user_data])) : undefined,
        ports: portsOf(it),
        volumes: it.volume ? [{ volume: it.volume }] : [],
        disk_mib: it.disk ? gibToMib(it.disk) : undefined,
      } satisfies Api["VmCreate"]);
      return thenOpen("vms", vm.id);
    },
  }));

function power(vm: Vm, verb: "start" | "stop" | "reboot", label: string, intro?: string) {
  return action(label, () => ({
    title: `${label}: ${vm.name}`,
    intro,
    command: () => on(`vm ${verb}`, vm),
    run: () => send("POST", `${pathOf(VMS, vm)}/${verb}`),
  }));
}

const act = (vm: Vm, body: Api["VmAction"]) => send("POST", `${pathOf(VMS, vm)}/actions`, body);

const force = (vm: Vm, label: string, kind: Api["VmActionKind"], command: string) =>
  destructive(label, () => ({
    title: `${label}: ${vm.name}`,
    loses: () => t("As in a power cut, the VM loses what it has not written to its disks."),
    command: () => on(command, vm),
    run: () => act(vm, { action: kind }),
  }));

const release = (vm: Vm, label: string, kind: "unpause" | "unlock") =>
  action(label, () => ({
    title: `${label}: ${vm.name}`,
    command: () => on(`vm ${kind}`, vm),
    run: () => act(vm, { action: kind }),
  }));

const cancelMigration = (vm: Vm) =>
  ["preparing", "copying"].includes(vm.migration?.phase ?? "") &&
  action(t("Cancel the migration"), () => ({
    title: `${t("Cancel the migration")}: ${vm.name}`,
    command: () => on("vm migrate", vm, "--cancel"),
    run: () => send("DELETE", `${pathOf(VMS, vm)}/migration`),
  }));

const change = (vm: Vm, body: Api["VmChange"]) => send("PATCH", pathOf(VMS, vm), body);

const changeHardware = (vm: Vm) =>
  action(t("Change the hardware"), () => ({
    title: `${t("Change the hardware")}: ${vm.name}`,
    intro: t("Stop the VM to change its firmware, Secure Boot, TPM or disk bus. The rest changes at its next start."),
    fields: hardwareFields(vm.hardware),
    command: (it) => on("vm hardware", vm, hardwareOptions(hardwareChange(it, vm.hardware))),
    run: (it) => change(vm, { hardware: hardwareChange(it, vm.hardware) }),
  }));

const changeCd = (vm: Vm) =>
  action(t("Change the CD"), () => ({
    title: `${t("Change the CD")}: ${vm.name}`,
    intro: vm.hardware?.cd_drive ? undefined : t("The VM gets a CD drive at its next start."),
    fields: cdFields(vm.project.id, vm.hardware),
    command: ({ cdrom, first }) =>
      cdrom ? on("vm hardware", vm, option("--cdrom", cdrom), "--boot", first ? "cdrom" : "disk") : on("vm eject", vm),
    run: ({ cdrom, first }) => change(vm, { hardware: cdrom ? { cdrom, boot: first ? "cdrom" : "disk" } : { cdrom } }),
  }));

const migrate = (vm: Vm) =>
  action(t("Migrate"), () => ({
    title: `${t("Migrate")}: ${vm.name}`,
    intro: t("The VM moves to another server while it runs. It pauses for a moment."),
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
    run: ({ to }) => send("POST", `${pathOf(VMS, vm)}/migration`, { to: to || undefined } satisfies Api["VmMigrate"]),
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
  const interrupts = t("Its services are unavailable until it has started again. Its disks stay.");
  const isOff = vm.power === "stopped" || vm.phase === "stopped";
  return [
    isOff ? power(vm, "start", t("Start")) : power(vm, "stop", t("Stop"), interrupts),
    !isOff && power(vm, "reboot", t("Restart"), interrupts),
    action(t("Resize"), () => ({
      title: `${t("Resize")}: ${vm.name}`,
      intro: t(
        "A running VM gets its new processors and memory at its next start. If the size has a larger disk, the disk grows immediately, and can never shrink again.",
      ),
      fields: { flavor: flavorField(vm.flavor) },
      command: ({ flavor }) => on("vm resize", vm, option("--flavor", flavor)),
      run: ({ flavor }) => change(vm, { flavor }),
    })),
    vm.phase !== "stopped" && force(vm, t("Power off"), "power_off", "vm stop --force"),
    !isOff && force(vm, t("Force a restart"), "hard_reboot", "vm reboot --hard"),
    vm.paused && release(vm, t("Resume"), "unpause"),
    vm.locked && release(vm, t("Unlock"), "unlock"),
    !!vm.volumes?.length && cloneVm(vm),
    may.operate() && vm.phase === "running" && (cancelMigration(vm) || migrate(vm)),
    changeHardware(vm),
    changeCd(vm),
    action(t("Rename"), () => ({
      title: `${t("Rename")}: ${vm.name}`,
      fields: { name: nameField(vm.name) },
      command: ({ name }) => on("vm rename", vm, name),
      run: ({ name }) => change(vm, { name }),
    })),
    ...lifecycle(VMS, vm, vm.volumes?.length ? "trash" : "final"),
  ];
}

export const takeSnapshot = (vm: Vm) =>
  may.change(vm) &&
  action(t("Take a snapshot"), () => ({
    title: `${t("Take a snapshot")}: ${vm.name}`,
    fields: { name: nameField(snapshotName()) },
    command: ({ name }) => on("vm snapshot", vm, name),
    run: ({ name }, context) =>
      operate(`${pathOf(VMS, vm)}/snapshots`, { name } satisfies Api["VmSnapshotCreate"], context),
  }));

export const deleteSnapshot = (vm: Vm, { name }: Api["VmSnapshot"]) =>
  destructive(t("Delete"), () => ({
    title: t("Delete {name}", { name }),
    loses: () => t("The VM can no longer return to this snapshot. Its disks stay."),
    command: () => on("vm delete-snapshot", vm, name),
    run: () => send("DELETE", `${pathOf(VMS, vm)}/snapshots/${name}`),
  }));

export const revert = (vm: Vm, snapshot: Api["VmSnapshot"]) =>
  may.change(vm) &&
  snapshot.complete &&
  destructive(t("Revert"), () => ({
    title: `${t("Revert")}: ${vm.name}`,
    intro: t("The VM has to be stopped."),
    loses: () =>
      t(
        "Its disks return to {time}. Their present contents become a snapshot, which lasts as long as an entry of the project's trash.",
        { time: dateTime(snapshot.taken_at) },
      ),
    confirm: () => vm.name,
    command: () => on("vm revert", vm, snapshot.name),
    run: () => send("POST", `${pathOf(VMS, vm)}/revert`, { snapshot: snapshot.name } satisfies Api["VmRevert"]),
  }));
