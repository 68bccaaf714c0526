// The subnets and ports of a network, and the routers and the egress rules of its project.
import { may } from "../api/access";
import { call, url } from "../api/client";
import { useGet, useItems } from "../api/hooks";
import type { Api, Network } from "../api/types";
import { inProject, on, option } from "../forms/command";
import { editing, setting } from "../forms/edit";
import { action, advanced, nameField } from "../forms/model";
import { listField, switchField, textField, yesOrNo } from "../forms/settings";
import { t } from "../i18n";
import { ListPanel, removing, useMatching } from "../ui/Panel";
import { Codes, Link, Links } from "../ui/parts";
import { trafficFields, trafficOf } from "./firewall-rules";
import { attachOrDetach, editPort } from "./ports";

type Subnet = Api["SubnetResource"];
type Router = Api["RouterResource"];

const routesField = (routes?: string[] | null) => ({
  ...listField(t("Static routes"), routes),
  placeholder: "10.9.0.0/16=10.1.0.5",
});

const subnetActions = (subnet: Subnet) => [
  editing<Subnet, Api["SubnetSettings"] & { gateway: string }>(t("Edit"), {
    title: `${t("Subnet")}: ${subnet.range}`,
    read: `/v1/subnets/${subnet.id}`,
    fields: ({ gateway, settings }) => ({
      dns_servers: setting("--dns=%", {
        ...listField(t("DNS server"), settings?.dns_servers),
        placeholder: t("Automatic"),
      }),
      pools: setting("--pools=%", listField(t("Address pools"), settings?.pools)),
      dhcp: setting("--dhcp=%", switchField("DHCP", settings?.dhcp ?? true)),
      gateway: setting("--gateway=%", advanced(textField(t("Gateway"), gateway))),
      default_route: setting(
        "--default-route=%",
        advanced(switchField(t("Default route"), settings?.default_route ?? true)),
      ),
      routes: setting("--routes=%", advanced(routesField(settings?.routes))),
    }),
    command: on("subnet set", subnet),
    requests: ({ gateway, ...settings }) =>
      call("PATCH", `/v1/subnets/${subnet.id}`, { gateway, settings } satisfies Api["SubnetChange"]),
  }),
  removing(subnet.range, on("subnet delete", subnet), call("DELETE", `/v1/subnets/${subnet.id}`)),
];

function subnetRouting(subnet: Subnet, router: Router) {
  const isConnected = router.subnets?.some((it) => it.id === subnet.id);
  const label = isConnected ? t("Disconnect from the router") : t("Connect to a router");
  const change: Api["RouterChange"] = isConnected
    ? { disconnect_subnets: [subnet.id] }
    : { connect_subnets: [{ subnet: subnet.id }] };
  return action(label, () => ({
    title: `${label}: ${subnet.range}`,
    command: () => on(isConnected ? "router disconnect" : "router connect", router, option("--subnet", subnet.name)),
    requests: () => call("PATCH", `/v1/routers/${router.id}`, change),
  }));
}

const routerActions = (router: Router) => [
  editing<Router, Api["RouterSettings"] & { way_out: boolean }>(t("Edit"), {
    title: `${t("Router")}: ${router.name}`,
    read: `/v1/routers/${router.id}`,
    fields: ({ way_out, settings }) => ({
      way_out: switchField(t("Reaches outside the city"), way_out),
      routes: routesField(settings?.routes),
      enabled: advanced(switchField(t("Enabled"), settings?.enabled ?? true)),
    }),
    // `router set` has no option for the way out.
    command: ({ way_out, routes, enabled }) =>
      way_out === undefined &&
      on("router set", router, !!routes && `--routes=${routes}`, enabled !== undefined && `--enabled=${enabled}`),
    requests: ({ way_out, ...settings }) =>
      call("PATCH", `/v1/routers/${router.id}`, { way_out, settings } satisfies Api["RouterChange"]),
  }),
  router.networks.length === 0 &&
    removing(router.name, on("router delete", router), call("DELETE", `/v1/routers/${router.id}`)),
];

const Ports = ({ item }: { item: Network }) => (
  <ListPanel
    title={t("Ports")}
    from={useMatching<Api["PortResource"]>(
      url("/v1/ports", { project: item.project?.id }),
      (it) => it.network.id === item.id,
    )}
    columns={[
      [t("Name"), (it) => it.name],
      [t("VM"), (it) => <Link to="vms" item={it.vm} />],
      [t("Addresses"), (it) => <Codes of={it.addresses} />],
      [t("Shared addresses"), (it) => <Codes of={it.settings?.address_pairs ?? []} />],
    ]}
    rowActions={may.change(item) && ((it) => [editPort(it), attachOrDetach(it)])}
  />
);

function Subnets({ item }: { item: Network }) {
  const project = item.project?.id;
  const router = useGet<Router>(!!item.router && `/v1/routers/${item.router.id}`).data;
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
    requests: (it) => call("POST", "/v1/subnets", { ...it, project, network: item.id } satisfies Api["SubnetCreate"]),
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
      rowActions={
        may.change(item) && ((it) => [...subnetActions(it), !!item.router && !!router && subnetRouting(it, router)])
      }
    />
  );
}

function Routers({ project }: { project?: string }) {
  const add = action(t("Create a router"), () => ({
    title: t("Create a router"),
    fields: { name: nameField(), out: switchField(t("Reaches outside the city"), true) },
    command: (it) => ["router", "create", it.name, !it.out && "--no-way-out", inProject(project)],
    requests: ({ name, out }) =>
      call("POST", "/v1/routers", { name, project, no_way_out: !out } satisfies Api["RouterCreate"]),
  }));
  return (
    <ListPanel
      title={t("The project's routers")}
      actions={[may.write(project) && add]}
      from={useItems<Router>(url("/v1/routers", { project }))}
      columns={[
        [t("Name"), (it) => it.name],
        [t("Networks"), (it) => <Links to="networks" items={it.networks} />],
        [t("Reaches outside the city"), (it) => yesOrNo(it.way_out)],
      ]}
      rowActions={may.write(project) && routerActions}
    />
  );
}

function Egress({ project }: { project?: string }) {
  const path = url("/v1/network-egress", { project });
  const { data, error } = useGet<Api["Egress"]>(path);
  const change = (body: Api["EgressChange"]) => call("PATCH", path, body);
  const add = action(t("Allow a destination"), () => ({
    title: t("Allow a destination"),
    manual: "operating/networks/reaching-the-servers-network",
    fields: { range: { label: t("Address"), placeholder: "192.168.1.10", apiName: "to" }, ...trafficFields() },
    command: (it) => ["network", "allow", it.range, trafficOf(it), inProject(project)],
    requests: (it) => change({ allow: trafficOf(it).map((protocol) => ({ to: it.range, protocol })) }),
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
          removing(it.to, ["network", "revoke", it.to, it.protocol, inProject(project)], change({ revoke: [it] })),
        ])
      }
    />
  );
}

export const Routing = ({ item }: { item: Network }) => (
  <>
    <Subnets item={item} />
    <Ports item={item} />
    <Routers project={item.project?.id} />
    <Egress project={item.project?.id} />
  </>
);
