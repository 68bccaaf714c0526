// How traffic gets in: security groups, floating IPs, and the external networks that those come from.
import { may } from "../api/access";
import { call } from "../api/client";
import type { Api } from "../api/types";
import { inProject, on, option } from "../forms/command";
import { deletion, type Place, pathOf } from "../forms/common";
import { editing } from "../forms/edit";
import { action, nameField, objectField, orNone, projectField, thenOpen } from "../forms/model";
import { listField, switchField, textField } from "../forms/settings";
import { t } from "../i18n";
import { screenOf } from "../ui/kind";
import { ListPanel, removing } from "../ui/Panel";
import { Codes, Link } from "../ui/parts";
import {
  allowOption,
  changeGroup,
  readRules,
  removeRule,
  ruleColumns,
  ruleFields,
  rulesField,
  rulesOf,
  trafficFields,
  trafficOf,
} from "./firewall-rules";
import { Forwards } from "./forwards";

type Group = Api["SecurityGroupResource"];
type FloatingIp = Api["FloatingIpResource"];
const GROUPS: Place = { path: "security-groups", noun: "security-group" };
const FLOATING: Place = { path: "floating-ips", noun: "floating-ip" };
const EXTERNAL: Place = { path: "external-networks", noun: "external-network" };

const createGroup = () =>
  may.write() &&
  action(t("Create a security group"), () => ({
    title: t("Create a security group"),
    fields: { name: nameField(), project: projectField(), rules: rulesField() },
    command: (it) =>
      new Set(readRules(it.rules).map((rule) => rule.from)).size < 2 && [
        "security-group",
        "create",
        it.name,
        allowOption(it.rules),
        option("--from", readRules(it.rules)[0]?.from),
        inProject(it.project),
      ],
    requests: ({ name, project, rules }) =>
      call("POST", "/v1/security-groups", {
        name,
        project,
        rules: readRules(rules),
      } satisfies Api["SecurityGroupCreate"]),
    done: (made: Group) => thenOpen("security-groups", made.id),
  }));

const editGroup = (group: Group) =>
  editing<Group, { admits_members: boolean }>(t("Edit"), {
    title: `${t("Edit")}: ${group.name}`,
    read: pathOf(GROUPS, group),
    fields: (now) => ({ admits_members: switchField(t("Members reach each other"), now.admits_members) }),
    command: () => false,
    requests: (changed) => changeGroup(group, changed),
  });

function Rules({ item }: { item: Group }) {
  const add = action(t("Add a rule"), () => ({
    title: `${t("Add a rule")}: ${item.name}`,
    fields: ruleFields(),
    command: (it) => on("security-group allow", item, trafficOf(it), option("--from", it.from)),
    requests: (it) => changeGroup(item, { add: rulesOf(it) }),
  }));
  return (
    <ListPanel<Api["SecurityRule"]>
      title={t("Rules")}
      actions={[may.change(item) && add]}
      from={{ data: item.rules }}
      columns={ruleColumns()}
      rowActions={may.change(item) && ((it) => [removeRule(item, it)])}
    />
  );
}

function EgressRules({ item }: { item: Group }) {
  const command = (verb: string, traffic: string[], peer?: string | null) =>
    on(`security-group ${verb}`, item, traffic, "--egress", option("--to", peer));
  const add = action(t("Add an outgoing rule"), () => ({
    title: `${t("Add an outgoing rule")}: ${item.name}`,
    fields: { ...trafficFields(), peer: { ...textField(t("To")), placeholder: t("Anywhere") } },
    command: (it) => command("allow", trafficOf(it), it.peer),
    requests: (it) =>
      changeGroup(item, {
        add_rules: trafficOf(it).map((allow) => ({ egress: true, allow, peer: it.peer || undefined })),
      }),
  }));
  const remove = ({ allow, from: peer }: Api["SecurityRule"]) =>
    removing(
      allow,
      command("revoke", [allow], peer),
      changeGroup(item, { remove_rules: [{ egress: true, allow, peer }] }),
    );
  // The API lists a rule once for each address family.
  const rules = (item.all_rules ?? []).filter((it) => it.egress);
  const rows = new Map(rules.map(({ allow, peer }) => [`${allow} ${peer}`, { allow, from: peer }]));
  return (
    <ListPanel<Api["SecurityRule"]>
      title={t("Allowed outgoing traffic")}
      actions={[may.change(item) && add]}
      from={{ data: [...rows.values()] }}
      columns={ruleColumns(t("To"))}
      rowActions={may.change(item) && ((it) => [remove(it)])}
    />
  );
}

export const securityGroups = screenOf<Group>({
  ...GROUPS,
  title: "Security groups",
  about: "Firewall rules. Incoming traffic that no rule allows is refused.",
  owner: "project",
  create: createGroup,
  actions: (it) => (may.change(it) ? [editGroup(it), deletion(GROUPS, it)] : []),
  columns: () => [
    [t("Rules"), (it) => <Codes of={[...new Set(it.rules.map((rule) => rule.allow))]} />],
    [t("Ports"), (it) => it.ports],
  ],
  facts: (it) => [
    [t("Members reach each other"), it.admits_members ? t("Yes") : t("No")],
    [t("Ports"), it.ports],
  ],
  Summary: ({ item }) => (
    <>
      <Rules item={item} />
      <EgressRules item={item} />
    </>
  ),
});

const createFloatingIp = () =>
  may.write() &&
  action(t("Create a floating IP"), () => ({
    title: t("Create a floating IP"),
    fields: {
      name: nameField(),
      project: projectField(),
      external_network: objectField(t("External network"), "/v1/external-networks", ""),
      vm: orNone(objectField(t("Attach to a VM"), "/v1/vms")),
    },
    command: (it) => [
      "floating-ip",
      "create",
      it.name,
      option("--external-network", it.external_network),
      option("--vm", it.vm),
      inProject(it.project),
    ],
    requests: ({ name, project, external_network, vm }) =>
      call("POST", "/v1/floating-ips", {
        name,
        project,
        external_network,
        vm: vm || undefined,
      } satisfies Api["FloatingIpCreate"]),
  }));

function floatingIpActions(ip: FloatingIp) {
  if (!may.change(ip)) return [];
  const change = (body: Api["FloatingIpChange"]) => call("PATCH", pathOf(FLOATING, ip), body);
  return [
    !ip.forwards?.length &&
      action(t("Attach to a VM"), () => ({
        title: `${t("Attach to a VM")}: ${ip.address}`,
        fields: { vm: objectField(t("VM"), "/v1/vms", ip.project?.id) },
        command: ({ vm }) => on("floating-ip attach", ip, vm),
        requests: ({ vm }) => change({ vm }),
      })),
    !ip.forwards?.length &&
      action(t("Attach to a port"), () => ({
        title: `${t("Attach to a port")}: ${ip.address}`,
        fields: { port: objectField(t("Port"), "/v1/ports", ip.project?.id) },
        // `floating-ip attach` takes only a VM.
        command: () => false,
        requests: ({ port }) => change({ port }),
      })),
    !!(ip.vm || ip.port) &&
      action(t("Detach"), () => ({
        title: `${t("Detach")}: ${ip.address}`,
        command: () => on("floating-ip detach", ip),
        requests: () => change({}),
      })),
    deletion(FLOATING, ip),
  ];
}

const forwarded = (ip: FloatingIp) => (ip.forwards ?? []).map((it) => `${it.port} → ${it.vm?.name ?? "–"}:${it.to}`);

export const floatingIps = screenOf<FloatingIp>({
  ...FLOATING,
  title: "Floating IPs",
  about: "Addresses at which VMs are reachable from outside the city.",
  owner: "project",
  create: createFloatingIp,
  actions: floatingIpActions,
  Summary: Forwards,
  columns: () => [
    [t("Address"), (it) => <code>{it.address}</code>],
    [t("VM"), (it) => <Link to="vms" item={it.vm} />],
    [t("Forwarded ports"), (it) => <Codes of={forwarded(it)} />],
  ],
  essentials: (it) => [
    [t("Address"), <code>{it.address}</code>],
    it.forwards?.length
      ? [t("Forwarded ports"), <Codes of={forwarded(it)} />]
      : [t("VM"), <Link to="vms" item={it.vm} />],
  ],
  facts: (it) => [[t("External network"), <Link to="external-networks" item={it.external_network} />]],
});

const createExternalNetwork = () =>
  may.operate() &&
  action(t("Add an external network"), () => ({
    title: t("Add an external network"),
    fields: {
      name: nameField("public"),
      range: { label: t("Address range"), hint: t("For example: {example}", { example: "203.0.113.8/29" }) },
      gateway: { label: t("Gateway"), optional: true },
    },
    command: (it) => [
      "external-network",
      "create",
      it.name,
      option("--range", it.range),
      option("--gateway", it.gateway),
    ],
    requests: ({ name, range, gateway }) =>
      call("POST", "/v1/external-networks", {
        name,
        range,
        gateway: gateway || undefined,
      } satisfies Api["ExternalNetworkCreate"]),
  }));

type External = Api["ExternalNetworkResource"];

const editExternal = (network: External) =>
  editing<External, Api["ExternalNetworkChange"]>(t("Edit"), {
    title: `${t("Edit")}: ${network.name}`,
    read: pathOf(EXTERNAL, network),
    fields: (now) => ({
      excluded: listField(t("Exclude addresses"), now.excluded, t("They are never used as floating IPs.")),
      reaches_servers: switchField(t("VMs may reach the servers' network"), now.reaches_servers),
    }),
    command: ({ excluded, reaches_servers }) =>
      excluded?.length !== 0 &&
      on(
        "external-network set",
        network,
        excluded?.map((one) => option("--exclude", one)),
        reaches_servers !== undefined && `--reaches-servers=${reaches_servers}`,
      ),
    requests: (changed) => call("PATCH", pathOf(EXTERNAL, network), changed),
  });

export const externalNetworks = screenOf<External>({
  ...EXTERNAL,
  title: "External networks",
  about: "Free addresses of the servers' network, from which floating IPs are taken.",
  owner: "city",
  create: createExternalNetwork,
  actions: (it) => [may.operate() && editExternal(it), may.operate() && deletion(EXTERNAL, it)],
  columns: () => [
    [t("Address range"), (it) => <code>{it.range}</code>],
    [t("Floating IPs"), (it) => it.given],
  ],
  essentials: (it) => [
    [t("Address range"), <code>{it.range}</code>],
    [t("Gateway"), <Codes of={[it.gateway]} />],
  ],
  facts: (it) => [[t("Floating IPs"), it.given]],
});
