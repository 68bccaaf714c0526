// Load balancers.
import { may } from "../api/access";
import { send } from "../api/client";
import { useGet } from "../api/hooks";
import type { Api, Reference } from "../api/types";
import { inProject, on, option, splitList } from "../forms/command";
import { deletion, type Place, pathOf } from "../forms/common";
import {
  action,
  advanced,
  destructive,
  type Field,
  nameField,
  numberField,
  objectField,
  orNone,
  projectField,
  selectField,
  thenOpen,
} from "../forms/model";
import { t } from "../i18n";
import { ActionButton } from "../ui/Actions";
import { eventsTab } from "../ui/Events";
import { screenOf } from "../ui/kind";
import { Log } from "../ui/Log";
import { Loaded } from "../ui/notices";
import { Codes, Link, Links, Phase, Section, WebLink } from "../ui/parts";
import { Table } from "../ui/Table";

type Balancer = Api["LoadBalancerResource"];
const BALANCERS: Place = { path: "load-balancers", noun: "lb" };

const EVERYBODY = "0.0.0.0/0";

const allowField = (initial?: string): Field => ({
  label: t("Networks that may connect"),
  placeholder: "203.0.113.0/24",
  hint: t("{range} admits everybody.", { range: EVERYBODY }),
  initial,
});

const create = () =>
  may.write() &&
  action(t("Create a load balancer"), () => ({
    title: t("Create a load balancer"),
    fields: {
      name: nameField(),
      project: projectField(),
      protocol: selectField(t("Protocol"), [
        { value: "http", text: "HTTP(S)" },
        { value: "tcp", text: "TCP" },
      ]),
      allow: { ...allowField(), when: (it) => it.protocol === "tcp" },
      member: orNone(objectField(t("First member"), "/v1/vms")),
      member_port: numberField(t("Port of the members"), 80, 1, 65_535),
      route: advanced({
        label: t("Host name"),
        optional: true,
        hint: t("For example: {example}", { example: "www.example.org" }),
      }),
      health_path: advanced({
        label: t("Health check"),
        optional: true,
        hint: t("For example: {example}", { example: "/health" }),
      }),
    },
    command: (it) => [
      [
        "lb",
        "create",
        it.name,
        it.protocol === "tcp" && "--tcp",
        it.protocol === "tcp" && option("--allow", splitList(it.allow).join(",")),
        option("--member", it.member),
        option("--member-port", it.member_port),
      ],
      [option("--route", it.route), option("--health-path", it.health_path), inProject(it.project)],
    ],
    async run({ name, project, protocol, ...it }) {
      const settings = {
        member_port: Number(it.member_port),
        add_members: [it.member].filter(Boolean),
        add_routes: [it.route].filter(Boolean),
        health_path: it.health_path || undefined,
        allow: protocol === "tcp" ? splitList(it.allow) : undefined,
      };
      const made = await send<Balancer>("POST", "/v1/load-balancers", {
        name,
        project,
        protocol,
        settings,
      } satisfies Api["LoadBalancerCreate"]);
      return thenOpen("load-balancers", made.id);
    },
  }));

const setAllowed = (item: Balancer) =>
  action(t("Change who may connect"), () => ({
    title: `${t("Change who may connect")}: ${item.name}`,
    fields: { allow: allowField(item.allow?.join(", ") ?? EVERYBODY) },
    command: ({ allow }) => on("lb set", item, option("--allow", splitList(allow).join(","))),
    run: ({ allow }) =>
      send("PATCH", pathOf(BALANCERS, item), { allow: splitList(allow) } satisfies Api["LoadBalancerChange"]),
  }));

function Members({ item }: { item: Balancer }) {
  const change = (body: Api["LoadBalancerChange"]) => send("PATCH", pathOf(BALANCERS, item), body);
  const add = action(t("Add a member"), () => ({
    title: `${t("Add a member")}: ${item.name}`,
    fields: { vm: objectField(t("VM"), "/v1/vms", item.project?.id) },
    command: ({ vm }) => on("lb add", item, vm),
    run: ({ vm }) => change({ add_members: [vm] }),
  }));
  const remove = (vm: Reference) =>
    destructive(t("Remove"), () => ({
      title: `${t("Remove")}: ${vm.name}`,
      loses: () => t("The VM gets no more connections from this load balancer."),
      command: () => on("lb remove", item, vm.name),
      run: () => change({ remove_members: [vm.id] }),
    }));
  const phaseOf = ({ healthy }: Api["MemberHealth"]) =>
    typeof healthy === "boolean" ? (healthy ? "healthy" : "unhealthy") : "unknown";
  return (
    <Section title={t("Members")} aside={<ActionButton action={may.change(item) && add} />}>
      <Loaded from={useGet<Api["LoadBalancerHealth"]>(`${pathOf(BALANCERS, item)}/health`)}>
        {({ members }) => (
          <Table
            label={t("Members")}
            rows={members}
            columns={[
              [t("VM"), (it) => <Link to="vms" item={it.vm} />],
              [t("Health check"), (it) => <Phase of={phaseOf(it)} />],
              may.change(item) && ["", (it) => <ActionButton action={remove(it.vm)} look="small" />],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}

const address = (it: Balancer) =>
  it.url ? (
    <WebLink url={it.url} />
  ) : (
    <Codes
      of={(it.address ? [it.floating_ip, it.address] : it.router_addresses).map((host) => host && `${host}:${it.port}`)}
    />
  );
const RequestLog = ({ item }: { item: Balancer }) => <Log path={`${pathOf(BALANCERS, item)}/log`} format="lines" />;

export const balancers = screenOf<Balancer>({
  ...BALANCERS,
  title: "Load balancers",
  about: "One address in front of several VMs, with health checks and HTTPS.",
  owner: "project",
  create,
  actions: (it) => [
    may.change(it) && it.protocol === "tcp" && setAllowed(it),
    may.change(it) && deletion(BALANCERS, it),
  ],
  columns: () => [
    [t("Address"), address],
    [t("Protocol"), (it) => it.protocol.toUpperCase()],
    [t("Members"), (it) => <Links to="vms" items={it.members} />],
  ],
  essentials: (it) => [[t("Address"), address(it)]],
  facts: (it) => [
    [t("Protocol"), it.protocol.toUpperCase()],
    it.protocol === "tcp"
      ? [t("Networks that may connect"), <Codes of={it.allow ?? [EVERYBODY]} />]
      : [t("Routes"), <Codes of={it.routes} />],
    [t("Port of the members"), it.member_port],
    [t("Health check"), <Codes of={[it.health_path ?? `tcp:${it.member_port}`]} />],
  ],
  Summary: Members,
  tabs: (it) => [may.change(it) && { route: "log", title: t("Log"), View: RequestLog }, eventsTab()],
});
