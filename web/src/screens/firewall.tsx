// How traffic gets in: security groups, floating IPs, and the external networks that those come from.
import { may } from "../api/access";
import { send } from "../api/client";
import type { Api } from "../api/types";
import { inProject, on, option, splitList } from "../forms/command";
import { deletion, type Place, pathOf } from "../forms/common";
import {
  action,
  destructive,
  type Field,
  nameField,
  objectField,
  orNone,
  projectField,
  thenOpen,
} from "../forms/model";
import { t } from "../i18n";
import { ActionButton } from "../ui/Actions";
import { screenOf } from "../ui/kind";
import { Codes, Link, Section } from "../ui/parts";
import { Table } from "../ui/Table";

type Group = Api["SecurityGroupResource"];
type FloatingIp = Api["FloatingIpResource"];
const GROUPS: Place = { path: "security-groups", noun: "security-group" };
const FLOATING: Place = { path: "floating-ips", noun: "floating-ip" };
const EXTERNAL: Place = { path: "external-networks", noun: "external-network" };

const ruleFields = (): Record<"allow" | "from", Field> => ({
  allow: {
    label: t("Allowed incoming traffic"),
    hint: t("For example: {example}", { example: "tcp:22, tcp:443, icmp" }),
  },
  from: { label: t("From"), optional: true, hint: t("An address range or a security group. Empty: from anywhere.") },
});
const rules = (it: { allow: string; from: string }) =>
  splitList(it.allow).map((allow) => ({ allow, from: it.from || undefined }));
const changeGroup = (group: Group, body: Api["SecurityGroupChange"]) => send("PATCH", pathOf(GROUPS, group), body);

const createGroup = () =>
  may.write() &&
  action(t("Create a security group"), () => ({
    title: t("Create a security group"),
    fields: { name: nameField(), project: projectField(), ...ruleFields() },
    command: (it) => [
      "security-group",
      "create",
      it.name,
      option("--allow", splitList(it.allow).join(",")),
      option("--from", it.from),
      inProject(it.project),
    ],
    async run(it) {
      const body: Api["SecurityGroupCreate"] = { name: it.name, project: it.project, rules: rules(it) };
      return thenOpen("security-groups", (await send<Group>("POST", "/v1/security-groups", body)).id);
    },
  }));

function Rules({ item }: { item: Group }) {
  const add = action(t("Add a rule"), () => ({
    title: `${t("Add a rule")}: ${item.name}`,
    fields: ruleFields(),
    command: (it) => on("security-group allow", item, splitList(it.allow), option("--from", it.from)),
    run: (it) => changeGroup(item, { add: rules(it) }),
  }));
  const remove = (rule: Api["SecurityRule"]) =>
    destructive(t("Remove"), () => ({
      title: `${t("Remove")}: ${rule.allow}`,
      loses: () => t("New connections that only this rule allows are refused."),
      command: () => on("security-group revoke", item, rule.allow, option("--from", rule.from)),
      run: () => changeGroup(item, { remove: [rule] }),
    }));
  return (
    <Section title={t("Rules")} aside={<ActionButton action={may.change(item) && add} />}>
      <Table
        label={t("Rules")}
        rows={item.rules}
        columns={[
          [t("Allowed incoming traffic"), (it) => <code>{it.allow}</code>],
          [t("From"), (it) => it.from ?? t("Anywhere")],
          may.change(item) && ["", (it) => <ActionButton action={remove(it)} look="small" />],
        ]}
      />
    </Section>
  );
}

export const securityGroups = screenOf<Group>({
  ...GROUPS,
  title: "Security groups",
  about: "Firewall rules. Incoming traffic that no rule allows is refused.",
  owner: "project",
  create: createGroup,
  actions: (it) => [may.change(it) && deletion(GROUPS, it, t("Its rules are removed."))],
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
    deletion(FLOATING, ip, t("The address is released, and another project may get it.")),
  ];
}

export const floatingIps = screenOf<FloatingIp>({
  ...FLOATING,
  title: "Floating IPs",
  about: "Addresses at which VMs are reachable from outside the city.",
  owner: "project",
  create: createFloatingIp,
  actions: floatingIpActions,
  columns: () => [
    [t("Address"), (it) => <code>{it.address}</code>],
    [t("VM"), (it) => <Link to="vms" item={it.vm} />],
  ],
  facts: (it) => [
    [t("Address"), <code>{it.address}</code>],
    [t("VM"), <Link to="vms" item={it.vm} />],
    [t("Forwarded ports"), <Codes of={it.forwards?.map(({ port, vm, to }) => `${port} → ${vm?.name ?? "–"}:${to}`)} />],
    [t("External network"), <Link to="external-networks" item={it.external_network} />],
  ],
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

export const externalNetworks = screenOf<Api["ExternalNetworkResource"]>({
  ...EXTERNAL,
  title: "External networks",
  about: "Free addresses of the servers' network, from which floating IPs are taken.",
  owner: "city",
  create: createExternalNetwork,
  actions: (it) => [may.operate() && deletion(EXTERNAL, it, t("No floating IP can be taken from it any more."))],
  columns: () => [
    [t("Address range"), (it) => <code>{it.range}</code>],
    [t("Floating IPs"), (it) => it.given],
  ],
  facts: (it) => [
    [t("Address range"), <code>{it.range}</code>],
    [t("Gateway"), <Codes of={[it.gateway]} />],
    [t("Floating IPs"), it.given],
  ],
});
