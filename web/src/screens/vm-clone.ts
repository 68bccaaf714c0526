// Clones a VM.
import { url } from "../api/client";
import { scan } from "../api/hooks";
import type { Api } from "../api/types";
import { action, nameField, thenOpen } from "../forms/model";
import { operation } from "../forms/operation";
import { t } from "../i18n";
import { localInput } from "../i18n/format";

type Vm = Api["Vm"];

export const snapshotName = () => localInput(Date.now()).replace("T", "-").replaceAll(":", "");

/** The same size, hardware, networks and security groups, with new addresses. */
async function likeness(vm: Vm): Promise<Omit<Api["VmCreate"], "name">> {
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
  const time_zone = clock === "local" ? (vm.hardware?.time_zone ?? "") : undefined;
  const hardware = { firmware, disk_bus, nic_model, clock, time_zone, secure_boot, tpm };
  return { project, image: "", flavor: vm.flavor, zone: vm.zone, power: "stopped", ports, hardware };
}

export const cloneVm = (vm: Vm) =>
  action(t("Clone"), () => ({
    title: `${t("Clone")}: ${vm.name}`,
    manual: "operating/vms/cloning",
    intro: t(
      "The clone is made from a new snapshot of all disks. It has new addresses and no TPM keys, and stays off until you start it.",
    ),
    command: () => false,
    requests: () => [],
    // The request depends on the VM's cards.
    async load() {
      const like = await likeness(vm);
      return {
        fields: { name: nameField(`${vm.name}-clone`) },
        command: () => false,
        requests: ({ name = "" }) =>
          operation("/v1/vm-imports", { vm: { ...like, name }, disks: [], clone_of: vm.id } satisfies Api["VmImport"]),
      };
    },
    done: (made: Api["VmImported"]) => thenOpen("vms", made.vm?.id ?? ""),
  }));
