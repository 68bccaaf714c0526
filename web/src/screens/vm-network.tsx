// A VM's network cards and its firewall.
import { may } from "../api/access";
import { send, url } from "../api/client";
import { useItems } from "../api/hooks";
import type { Api } from "../api/types";
import { inProject, on, option, splitList } from "../forms/command";
import { action, advanced, nameField, objectField, readRows, rowsField } from "../forms/model";
import { textField } from "../forms/settings";
import { t } from "../i18n";
import { ListPanel, removal, useMatching } from "../ui/Panel";
import { Codes, Link, Links } from "../ui/parts";
import { changeGroup, removeRule, ruleColumns, ruleFields, rulesOf, trafficOf } from "./firewall-rules";

type Vm = Api["Vm"];
type Card = Api["PortResource"];
type Group = Api["SecurityGroupResource"];

const useCards = (vm: Vm) =>
  useMatching<Card>(url("/v1/ports", { project: vm.project.id }), (it) => it.vm?.id === vm.id);
const hasFirewall = (card: Card) => card.settings?.port_security !== false;
const groupIds = (card: Card) => card.security_groups.map((it) => it.id);
const setGroups = (card: Card, security_groups: string[]) =>
  send("PATCH", `/v1/ports/${card.id}`, { security_groups } satisfies Api["PortChange"]);
const nameFor = (vm: Vm) => `${vm.name.slice(0, 50)}-${crypto.randomUUID().slice(0, 4)}`;

const addCard = (vm: Vm, cards: Card[]) =>
  action(t("Add a network card"), () => ({
    title: `${t("Add a network card")}: ${vm.name}`,
    fields: {
      network: objectField(t("Network"), "/v1/networks", vm.project.id),
      addresses: { ...textField(t("Address")), placeholder: t("Automatic") },
      groups: groupsField(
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
      readGroups(it.groups).map((one) => option("--security-group", one)),
      inProject(vm.project.id),
    ],
    run: ({ name, network, ...it }) =>
      send("POST", "/v1/ports", {
        name,
        network,
        project: vm.project.id,
        vm: vm.id,
        addresses: splitList(it.addresses),
        security_groups: readGroups(it.groups),
      } satisfies Api["PortCreate"]),
  }));

const groupsField = (project?: string, names: string[] = []) =>
  rowsField(
    t("Security groups"),
    t("Add a group"),
    { group: objectField(t("Security group"), "/v1/security-groups", project) },
    names.map((group) => ({ group })),
  );
const readGroups = (rows: string) => readRows<"group">(rows).map((it) => it.group);

const cardActions = (card: Card) => [
  hasFirewall(card) &&
    action(t("Security groups"), () => ({
      title: `${t("Security groups")}: ${card.name}`,
      verb: t("Save"),
      manual: "operating/networks/security-groups",
      fields: {
        groups: groupsField(
          card.project?.id,
          card.security_groups.map((it) => it.name),
        ),
      },
      command: (it) => on("port set", card, `--security-groups=${readGroups(it.groups).join(",")}`),
      run: (it) => setGroups(card, readGroups(it.groups)),
    })),
  removal(card.name, t("The VM loses this card, its addresses and its connections."), on("port delete", card), () =>
    send("DELETE", `/v1/ports/${card.id}`),
  ),
];

const hasGroups = (card: Card) => card.security_groups.length > 0;

const addOwnGroup = (vm: Vm, allow: Api["SecurityRule"][]) =>
  send("POST", `/v1/vms/${vm.id}/actions`, { action: "add_own_group", allow } satisfies Api["VmAction"]);

const addRule = (vm: Vm, own: Group | undefined) =>
  action(t("Add a rule"), () => ({
    title: `${t("Add a rule")}: ${vm.name}`,
    intro: t("The rule applies only to this VM."),
    fields: ruleFields(),
    command: (it) => !!own && on("security-group allow", own, trafficOf(it), option("--from", it.from)),
    run: (it) => (own ? changeGroup(own, { add: rulesOf(it) }) : addOwnGroup(vm, rulesOf(it))),
  }));

function Firewall({ vm, cards }: { vm: Vm; cards: Card[] }) {
  const { data, error } = useItems<Group>(url("/v1/security-groups", { project: vm.project.id }));
  const uses = (group: Group) => cards.filter((it) => groupIds(it).includes(group.id)).length;
  const groups = data?.filter(uses);
  const isOwn = (group: Group) => group.vm?.id === vm.id;
  const targets = cards.some(hasGroups) ? cards.filter(hasGroups) : cards;
  const own = groups?.find((it) => isOwn(it) && uses(it) === targets.length);
  const rows = groups?.flatMap((group) => [
    ...group.rules.map((rule) => ({ ...rule, group, remove: isOwn(group) && removeRule(group, rule) })),
    ...(group.admits_members ? [{ allow: "any", from: t("Members of the group"), group, remove: false as const }] : []),
  ]);
  return (
    <ListPanel
      title={t("Firewall")}
      about={t("Firewall rules. Incoming traffic that no rule allows is refused.")}
      actions={[may.change(vm) && groups && addRule(vm, own)]}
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
