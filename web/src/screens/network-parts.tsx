// The subnets of a network, and the routers and the egress rules of its project.
import { may } from "../api/access";
import { send, url } from "../api/client";
import { useGet, useItems } from "../api/hooks";
import type { Api, Network } from "../api/types";
import { inProject, on, option, splitList } from "../forms/command";
import { action, nameField } from "../forms/model";
import { switchField, textField, yesOrNo } from "../forms/settings";
import { t } from "../i18n";
import { ListPanel, removal, useMatching } from "../ui/Panel";
import { Links } from "../ui/parts";
import { trafficFields, trafficOf } from "./firewall-rules";

type Subnet = Api["SubnetResource"];

const subnetActions = (subnet: Subnet) => [
  action(t("Edit"), () => ({
    title: `${t("Subnet")}: ${subnet.range}`,
    verb: t("Save"),
    fields: {
      dns: { ...textField(t("DNS server"), subnet.settings?.dns_servers?.join(", ")), placeholder: t("Automatic") },
      pools: textField(t("Address pools"), subnet.settings?.pools?.join(", ")),
      dhcp: switchField("DHCP", subnet.settings?.dhcp ?? true),
    },
    command: (it) =>
      on("subnet set", subnet, `--dns=${splitList(it.dns)}`, `--pools=${splitList(it.pools)}`, `--dhcp=${!!it.dhcp}`),
    run: (it) =>
      send("PATCH", `/v1/subnets/${subnet.id}`, {
        settings: { dns_servers: splitList(it.dns), pools: splitList(it.pools), dhcp: !!it.dhcp },
      } satisfies Api["SubnetChange"]),
  })),
  removal(subnet.range, t("This cannot be undone."), on("subnet delete", subnet), () =>
    send("DELETE", `/v1/subnets/${subnet.id}`),
  ),
];

function Subnets({ item }: { item: Network }) {
  const project = item.project?.id;
  const add = action(t("Add a subnet"), () => ({
    title: `${t("Add a subnet")}: ${item.name}`,
    fields: { name: nameField(), range: { label: t("Address range"), placeholder: "10.21.0.0/24" } },
    command: (it) => [
      "subnet",
      "create",
      it.name,
      option("--network", item.name),
      option("--range", it.range),
      inProject(project),
    ],
    run: (it) => send("POST", "/v1/subnets", { ...it, project, network: item.id } satisfies Api["SubnetCreate"]),
  }));
  return (
    <ListPanel
      title={t("Subnets")}
      actions={[may.change(item) && add]}
      from={useMatching<Subnet>(url("/v1/subnets", { project }), (it) => it.network.id === item.id)}
      columns={[
        [t("Address range"), (it) => <code>{it.range}</code>],
        [t("Gateway"), (it) => <code>{it.gateway}</code>],
        [t("DNS server"), (it) => it.settings?.dns_servers?.join(", ") || t("Automatic")],
      ]}
      rowActions={may.change(item) && subnetActions}
    />
  );
}

function Routers({ project }: { project?: string }) {
  const add = action(t("Create a router"), () => ({
    title: t("Create a router"),
    fields: { name: nameField(), out: switchField(t("Reaches outside the city"), true) },
    command: (it) => ["router", "create", it.name, !it.out && "--no-way-out", inProject(project)],
    run: ({ name, out }) =>
      send("POST", "/v1/routers", { name, project, no_way_out: !out } satisfies Api["RouterCreate"]),
  }));
  return (
    <ListPanel
      title={t("The project's routers")}
      actions={[may.write(project) && add]}
      from={useItems<Api["RouterResource"]>(url("/v1/routers", { project }))}
      columns={[
        [t("Name"), (it) => it.name],
        [t("Networks"), (it) => <Links to="networks" items={it.networks} />],
        [t("Reaches outside the city"), (it) => yesOrNo(it.way_out)],
      ]}
      rowActions={
        may.write(project) &&
        ((it) => [
          it.networks.length === 0 &&
            removal(it.name, t("This cannot be undone."), on("router delete", it), () =>
              send("DELETE", `/v1/routers/${it.id}`),
            ),
        ])
      }
    />
  );
}

function Egress({ project }: { project?: string }) {
  const path = url("/v1/network-egress", { project });
  const { data, error } = useGet<Api["Egress"]>(path);
  const change = (body: Api["EgressChange"]) => send("PATCH", path, body);
  const add = action(t("Allow a destination"), () => ({
    title: t("Allow a destination"),
    manual: "operating/networks/reaching-the-servers-network",
    fields: { range: { label: t("Address"), placeholder: "192.168.1.10" }, ...trafficFields() },
    command: (it) => ["network", "allow", it.range, trafficOf(it), inProject(project)],
    run: (it) => change({ allow: trafficOf(it).map((protocol) => ({ to: it.range, protocol })) }),
  }));
  return (
    <ListPanel
      title={t("The project's access to the servers' network")}
      actions={[may.administer() && add]}
      from={{ data: data?.allowed, error }}
      columns={[
        [t("To"), (it) => <code>{it.to}</code>],
        [t("Protocol"), (it) => <code>{it.protocol}</code>],
      ]}
      rowActions={
        may.administer() &&
        ((it) => [
          removal(
            it.to,
            t("Its connections are cut."),
            ["network", "revoke", it.to, it.protocol, inProject(project)],
            () => change({ revoke: [it] }),
          ),
        ])
      }
    />
  );
}

export const Routing = ({ item }: { item: Network }) => (
  <>
    <Subnets item={item} />
    <Routers project={item.project?.id} />
    <Egress project={item.project?.id} />
  </>
);
