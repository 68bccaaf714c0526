// Clones a VM: a snapshot of all disks, and an import of that snapshot's images.
import { get, send, url } from "../api/client";
import { scan } from "../api/hooks";
import type { Api, Volume } from "../api/types";
import { action, nameField, thenOpen } from "../forms/model";
import { t } from "../i18n";
import { localInput } from "../i18n/format";

type Vm = Api["Vm"];

export const snapshotName = () => localInput(Date.now()).replace("T", "-").replaceAll(":", "");

/** The same size, hardware, networks and security groups, with new addresses. */
async function likeness(vm: Vm, name: string): Promise<Api["VmCreate"]> {
  const project = vm.project.id;
  const cards = await scan<Api["PortResource"]>(
    url("/v1/ports", { project }),
    Number.POSITIVE_INFINITY,
    (it) => it.vm?.id === vm.id,
  );
  cards.sort((a, b) => Number(b.mac === vm.mac) - Number(a.mac === vm.mac));
  const ports = cards.map((it) => ({
    network: it.network.id,
    security_groups: it.security_groups.map(({ id }) => id),
  }));
  const { firmware, disk_bus, nic_model, clock, secure_boot, tpm } = vm.hardware ?? {};
  const hardware = { firmware, disk_bus, nic_model, clock, secure_boot, tpm };
  return { name, project, image: "", flavor: vm.flavor, zone: vm.zone, power: "stopped", ports, hardware };
}

export const cloneVm = (vm: Vm) =>
  action(t("Clone"), () => {
    const order = { name: `clone-${snapshotName()}` };
    // A further submission of this form uses the same snapshot.
    let snapshot: Api["VmSnapshot"] | undefined;
    return {
      title: `${t("Clone")}: ${vm.name}`,
      manual: "operating/vms/cloning",
      intro: t(
        "The clone is made from a new snapshot of all disks. It has new addresses and no TPM keys, and stays off until you start it.",
      ),
      fields: { name: nameField(`${vm.name}-clone`) },
      command: () => false,
      async run({ name }, { onProgress }) {
        onProgress(undefined, t("Keep this tab open."));
        const volumes = await Promise.all((vm.volumes ?? []).map((it) => get<Volume>(`/v1/volumes/${it.id}`)));
        volumes.sort((a, b) => Number(b.boots) - Number(a.boots));
        if (!volumes[0]?.boots) throw new Error(t("A VM with an ephemeral disk cannot be cloned."));
        const body = { vm: await likeness(vm, name), disks: volumes.map(({ size_mib }) => ({ size_mib })) };
        if (!snapshot) await send("POST", "/v1/vm-imports", { ...body, dry_run: true } satisfies Api["VmImport"]);
        snapshot ??= await send<Api["VmSnapshot"]>("POST", `/v1/vms/${vm.id}/snapshots`, order);
        const isBoot = (it: Api["SnapshotDisk"]) => Number(it.volume.id === volumes[0]?.id);
        // Each volume grows to the size of its image.
        const disks = [...snapshot.disks]
          .sort((a, b) => isBoot(b) - isBoot(a))
          .map((it) => ({ image: it.image.id, size_mib: 1 }));
        const made = await send<Api["VmImported"]>("POST", "/v1/vm-imports", { ...body, disks });
        return thenOpen("vms", made.vm?.id ?? "");
      },
    };
  });
