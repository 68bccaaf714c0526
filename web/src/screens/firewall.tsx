// How traffic gets in: security groups, floating IPs, and the external networks that those come from.
import { may } from "../api/access";
import { send } from "../api/client";
import type { Api } from "../api/types";
import { inProject, on, option, splitList } from "../forms/command";
import { deletion, type Place, pathOf } from "../forms/common";
import { action, nameField, objectField, orNone, projectField, thenOpen } from "../forms/model";
import { textField } from "../forms/settings";
import { t } from "../i18n";
import { screenOf } from "../ui/kind";
import { ListPanel } from "../ui/Panel";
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
    async run(it) {
      const body: Api["SecurityGroupCreate"] = { name: it.name, project: it.project, rules: readRules(it.rules) };
      return thenOpen("security-groups", (await send<Group>("POST", "/v1/security-groups", body)).id);
    },
  }));

function Rules({ item }: { item: Group }) {
  const add = action(t("Add a rule"), () => ({
    title: `${t("Add a rule")}: ${item.name}`,
    fields: ruleFields(),
    command: (it) => on("security-group allow", item, trafficOf(it), option("--from", it.from)),
    run: (it) => changeGroup(item, { add: rulesOf(it) }),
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

export const securityGroups = screenOf<Group>({
  ...GROUPS,
  title: "Security groups",
  about: "Firewall rules. Incoming traffic that no rule allows is refused.",
  owner: "project",
  create: createGroup,
  actions: (it) => [may.change(it) && deletion(GROUPS, it)],
  columns: () => [
    [t("Rules"), (it) => <Codes of={[...new Set(it.rules.map((rule) => rule.allow))]} />],
    [t("Ports"), (it) => it.ports],
  ],
  facts: (it) => [
    [t("Members reach each other"), it.admits_members ? t("Yes") : t("No")],
    [t("Ports"), it.ports],
  ],
  Summary: Rules,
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
    run: ({ name, project, external_network, vm }) =>
      send("POST", "/v1/floating-ips", {
        name,
        project,
        external_network,
        vm: vm || undefined,
      } satisfies Api["FloatingIpCreate"]),
  }));

function floatingIpActions(ip: FloatingIp) {
  if (!may.change(ip)) return [];
  const change = (body: Api["FloatingIpChange"]) => send("PATCH", pathOf(FLOATING, ip), body);
  return [
    action(t("Attach to a VM"), () => ({
      title: `${t("Attach to a VM")}: ${ip.address}`,
      fields: { vm: objectField(t("VM"), "/v1/vms", ip.project?.id) },
      command: ({ vm }) => on("floating-ip attach", ip, vm),
      run: ({ vm }) => change({ vm }),
    })),
    !!ip.vm &&
      action(t("Detach"), () => ({
        title: `${t("Detach")}: ${ip.address}`,
        intro: t("The VM is no longer reachable at this address."),
        command: () => on("floating-ip detach", ip),
        run: () => change({}),
      })),
    deletion(FLOATING, ip),
  ];
}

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
  ],
  essentials: (it) => [
    [t("Address"), <code>{it.address}</code>],
    [t("VM"), <Link to="vms" item={it.vm} />],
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
    run: ({ name, range, gateway }) =>
      send("POST", "/v1/external-networks", {
        name,
        range,
        gateway: gateway || undefined,
      } satisfies Api["ExternalNetworkCreate"]),
  }));

const exclude = (network: Api["ExternalNetworkResource"]) =>
  action(t("Exclude addresses"), () => ({
    title: `${t("Exclude addresses")}: ${network.name}`,
    fields: {
      excluded: textField(t("Addresses"), network.excluded.join(", "), t("They are never used as floating IPs.")),
    },
    command: (it) =>
      !!it.excluded &&
      on(
        "external-network set",
        network,
        splitList(it.excluded).map((one) => option("--exclude", one)),
      ),
    run: (it) => send("PATCH", pathOf(EXTERNAL, network), { excluded: splitList(it.excluded) }),
  }));

export const externalNetworks = screenOf<Api["ExternalNetworkResource"]>({
  ...EXTERNAL,
  title: "External networks",
  about: "Free addresses of the servers' network, from which floating IPs are taken.",
  owner: "city",
  create: createExternalNetwork,
  actions: (it) => [may.operate() && exclude(it), may.operate() && deletion(EXTERNAL, it)],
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
