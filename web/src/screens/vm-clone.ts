// Clones a VM.
import { url } from "../api/client";
import { scan } from "../api/hooks";
import type { Api } from "../api/types";
import { action, nameField, thenOpen } from "../forms/model";
import { operate } from "../forms/operation";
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
  action(t("Clone"), () => ({
    title: `${t("Clone")}: ${vm.name}`,
    manual: "operating/vms/cloning",
    intro: t(
      "The clone is made from a new snapshot of all disks. It has new addresses and no TPM keys, and stays off until you start it.",
    ),
    fields: { name: nameField(`${vm.name}-clone`) },
    command: () => false,
    async run({ name }, context) {
      const body: Api["VmImport"] = { vm: await likeness(vm, name), disks: [], clone_of: vm.id };
      const { response } = await operate<Api["VmImported"]>("/v1/vm-imports", body, context);
      return thenOpen("vms", response.vm?.id ?? "");
    },
  }));
