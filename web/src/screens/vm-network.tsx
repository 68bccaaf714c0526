// A VM's network cards and its firewall.
import { may } from "../api/access";
import { call, url } from "../api/client";
import { useItems } from "../api/hooks";
import type { Api } from "../api/types";
import { inProject, on, option, splitList } from "../forms/command";
import { action, advanced, nameField, objectField } from "../forms/model";
import { textField } from "../forms/settings";
import { t } from "../i18n";
import { ListPanel, removing, useMatching } from "../ui/Panel";
import { Codes, Link, Links } from "../ui/parts";
import { removeRule, ruleColumns, ruleFields, rulesOf, trafficOf } from "./firewall-rules";
import { editPort, groupsField, hasFirewall, readGroups } from "./ports";

type Vm = Api["Vm"];
type Card = Api["PortResource"];
type Group = Api["SecurityGroupResource"];

const useCards = (vm: Vm) =>
  useMatching<Card>(url("/v1/ports", { project: vm.project.id }), (it) => it.vm?.id === vm.id);
const groupIds = (card: Card) => card.security_groups.map((it) => it.id);
const nameFor = (vm: Vm) => `${vm.name.slice(0, 50)}-${crypto.randomUUID().slice(0, 4)}`;

const addCard = (vm: Vm, cards: Card[]) =>
  action(t("Add a network card"), () => ({
    title: `${t("Add a network card")}: ${vm.name}`,
    fields: {
      network: objectField(t("Network"), "/v1/networks", vm.project.id),
      addresses: { ...textField(t("Address")), placeholder: t("Automatic") },
      security_groups: groupsField(
        vm.project.id,
        cards[0]?.security_groups.map((it) => it.name),
      ),
      name: advanced(nameField(nameFor(vm))),
    },
    command: (it) => [
      "port",
      "create",
      it.name,
      option("--network", it.network),
      option("--vm", vm.name),
      splitList(it.addresses).map((one) => option("--address", one)),
      readGroups(it.security_groups).map((one) => option("--security-group", one)),
      inProject(vm.project.id),
    ],
    requests: ({ name, network, ...it }) =>
      call("POST", "/v1/ports", {
        name,
        network,
        project: vm.project.id,
        vm: vm.id,
        addresses: splitList(it.addresses),
        security_groups: readGroups(it.security_groups),
      } satisfies Api["PortCreate"]),
  }));

const cardActions = (card: Card) => [
  editPort(card),
  removing(card.name, on("port delete", card), call("DELETE", `/v1/ports/${card.id}`)),
];

const addRule = (vm: Vm) =>
  action(t("Add a rule"), () => ({
    title: `${t("Add a rule")}: ${vm.name}`,
    fields: ruleFields(),
    command: (it) =>
      !!vm.own_security_group &&
      on("security-group allow", { ...vm, ...vm.own_security_group }, trafficOf(it), option("--from", it.from)),
    requests: (it) =>
      call("POST", `/v1/vms/${vm.id}/actions`, {
        action: "add_own_group",
        allow: rulesOf(it),
      } satisfies Api["VmAction"]),
  }));

function Firewall({ vm, cards }: { vm: Vm; cards: Card[] }) {
  const { data, error } = useItems<Group>(url("/v1/security-groups", { project: vm.project.id }));
  const groups = data?.filter((group) => cards.some((it) => groupIds(it).includes(group.id)));
  const isOwn = (group: Group) => group.id === vm.own_security_group?.id;
  const rows = groups?.flatMap((group) => [
    ...group.rules.map((rule) => ({ ...rule, group, remove: isOwn(group) && removeRule(group, rule) })),
    ...(group.admits_members ? [{ allow: "any", from: t("Members of the group"), group, remove: false as const }] : []),
  ]);
  return (
    <ListPanel
      title={t("Firewall")}
      about={t("Firewall rules. Incoming traffic that no rule allows is refused.")}
      actions={[may.change(vm) && addRule(vm)]}
      from={{ data: rows, error }}
      columns={[...ruleColumns(), [t("Security group"), (it) => <Link to="security-groups" item={it.group} />]]}
      rowActions={may.change(vm) && ((it) => [it.remove])}
    />
  );
}

export function VmNetwork({ item }: { item: Vm }) {
  const cards = useCards(item);
  return (
    <>
      <ListPanel
        title={t("Network cards")}
        actions={[may.change(item) && cards.data && addCard(item, cards.data)]}
        from={cards}
        columns={[
          [t("Network"), (it) => <Link to="networks" item={it.network} />],
          [t("Addresses"), (it) => <Codes of={[it.floating_ip, ...it.addresses]} />],
          [t("Shared addresses"), (it) => <Codes of={it.settings?.address_pairs ?? []} />],
          ["MAC", (it) => <code>{it.mac}</code>],
          [
            t("Firewall"),
            (it) => (hasFirewall(it) ? <Links to="security-groups" items={it.security_groups} /> : t("Disabled")),
          ],
        ]}
        rowActions={may.change(item) && cardActions}
      />
      {cards.data?.some(hasFirewall) && <Firewall vm={item} cards={cards.data.filter(hasFirewall)} />}
    </>
  );
}
