// The settings of a port, which a VM's page calls a network card.
import { call } from "../api/client";
import type { Api } from "../api/types";
import { on } from "../forms/command";
import { editing, setting } from "../forms/edit";
import { action, advanced, objectField, readRows, rowsField } from "../forms/model";
import { listField, switchField } from "../forms/settings";
import { t } from "../i18n";

type Port = Api["PortResource"];

export const hasFirewall = (port: Port) => port.settings?.port_security !== false;

export const readGroups = (rows: string) => readRows<"group">(rows).map((it) => it.group);

export const groupsField = (project?: string, names: string[] = []) => ({
  ...rowsField(
    t("Security groups"),
    t("Add a group"),
    { group: objectField(t("Security group"), "/v1/security-groups", project) },
    names.map((group) => ({ group })),
  ),
  parse: readGroups,
});

export const editPort = (port: Port) =>
  editing<Port, Api["PortSettings"] & { security_groups: string[] }>(t("Edit"), {
    title: `${t("Edit")}: ${port.name}`,
    manual: "operating/networks/security-groups",
    read: `/v1/ports/${port.id}`,
    fields: (now) => ({
      security_groups: setting(
        "--security-groups=%",
        groupsField(
          port.project?.id,
          now.security_groups.map((it) => it.name),
        ),
      ),
      address_pairs: setting(
        "--address-pairs=%",
        listField(
          t("Shared addresses"),
          now.settings?.address_pairs,
          t("A VM may use these addresses besides its own. For keepalived, give the same one to two VMs."),
        ),
      ),
      fixed_ips: setting("--fixed-ips=%", advanced(listField(t("Addresses"), now.addresses))),
      port_security: setting("--port-security=%", advanced(switchField(t("Firewall"), hasFirewall(now)))),
      enabled: setting("--enabled=%", advanced(switchField(t("Enabled"), now.settings?.enabled ?? true))),
    }),
    command: on("port set", port),
    requests: ({ security_groups, ...settings }) =>
      call("PATCH", `/v1/ports/${port.id}`, { security_groups, settings } satisfies Api["PortChange"]),
  });

export function attachOrDetach(port: Port) {
  const setVm = (vm: string) => call("PATCH", `/v1/ports/${port.id}`, { vm } satisfies Api["PortChange"]);
  if (port.vm) {
    return action(t("Detach"), () => ({
      title: `${t("Detach")}: ${port.name}`,
      command: () => on("port detach", port),
      requests: () => setVm(""),
    }));
  }
  return action(t("Attach to a VM"), () => ({
    title: `${t("Attach to a VM")}: ${port.name}`,
    fields: { vm: objectField(t("VM"), "/v1/vms", port.project?.id) },
    command: ({ vm }) => on("port attach", port, vm),
    requests: ({ vm }) => setVm(vm),
  }));
}
