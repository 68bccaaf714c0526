// The ports of a floating IP that lead to VMs.
import { may } from "../api/access";
import { call } from "../api/client";
import type { Api } from "../api/types";
import { on } from "../forms/command";
import { action, numberField, objectField, selectField } from "../forms/model";
import { t } from "../i18n";
import { ListPanel, removing } from "../ui/Panel";
import { Link } from "../ui/parts";
import { protocolChoices } from "./firewall-rules";

type FloatingIp = Api["FloatingIpResource"];
const change = (ip: FloatingIp, body: Api["FloatingIpChange"]) => call("PATCH", `/v1/floating-ips/${ip.id}`, body);
const portField = (label: string) => ({ ...numberField(label, 0, 1, 65_535), initial: "" });

const forward = (ip: FloatingIp) =>
  action(t("Forward a port"), () => ({
    title: `${t("Forward a port")}: ${ip.address}`,
    manual: "operating/networks/floating-ips",
    fields: {
      protocol: selectField(t("Protocol"), protocolChoices("tcp", "udp")),
      port: { ...portField(t("External port")), apiName: "forward" },
      vm: objectField(t("VM"), "/v1/vms", ip.project?.id),
      to: { ...portField(t("Port of the VM")), hint: t("The VM's firewall must allow this port too.") },
    },
    command: (it) => on("floating-ip forward", ip, `${it.protocol}:${it.port}`, `${it.vm}:${it.to}`),
    requests: (it) => change(ip, { forward: [{ port: `${it.protocol}:${it.port}`, vm: it.vm, to: Number(it.to) }] }),
  }));

export const Forwards = ({ item }: { item: FloatingIp }) => (
  <ListPanel
    title={t("Forwarded ports")}
    actions={[may.change(item) && !item.vm && forward(item)]}
    from={{ data: item.forwards ?? [] }}
    empty={t("An address that is not attached to a VM can forward single ports to several VMs.")}
    columns={[
      [t("External port"), (it) => <code>{it.port}</code>],
      [t("VM"), (it) => <Link to="vms" item={it.vm} />],
      [t("Port of the VM"), (it) => it.to],
    ]}
    rowActions={
      may.change(item) &&
      (({ port }) => [
        removing(port, on("floating-ip forward", item, "--remove", port), change(item, { remove: [port] })),
      ])
    }
  />
);
