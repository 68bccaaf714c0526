// Networks, with their diagram and the trace of a connection.
import { useState } from "preact/hooks";
import { may } from "../api/access";
import { asApiError, call, get, url } from "../api/client";
import { useGet, useItems } from "../api/hooks";
import type { Api, Database, Network, Volume } from "../api/types";
import { commandLine, inProject, on, option, splitList } from "../forms/command";
import { deletion, type Place } from "../forms/common";
import { editing, setting } from "../forms/edit";
import { action, advanced, destructive, nameField, objectField, orNone, projectField, thenOpen } from "../forms/model";
import { switchField } from "../forms/settings";
import { t } from "../i18n";
import { word } from "../i18n/words";
import { eventsTab } from "../ui/Events";
import { folded } from "../ui/folded";
import { screenOf } from "../ui/kind";
import { lazy } from "../ui/lazy";
import { Command, Loaded, Problem, Said } from "../ui/notices";
import { Codes, Labelled, Link, Phase, Section } from "../ui/parts";

const NETWORKS: Place = { path: "networks", noun: "network" };

const changeRouter = (router: string, project: string | undefined, body: Api["RouterChange"]) =>
  call("PATCH", url(`/v1/routers/${encodeURIComponent(router)}`, { project }), body);

const createNetwork = () =>
  may.write() &&
  action(t("Create a network"), () => ({
    title: t("Create a network"),
    fields: {
      name: nameField(),
      project: projectField(),
      range: { label: t("Address range"), initial: "10.20.0.0/24" },
      router: orNone(objectField(t("Router"), "/v1/routers")),
      external: advanced({
        ...orNone(objectField(t("External network"), "/v1/external-networks", "")),
        apiName: "external_network",
        hint: t("For administrators: its VMs become hosts of that LAN. It then needs address pools and no router."),
      }),
      pools: advanced({
        label: t("Address pools"),
        optional: true,
        hint: t("For example: {example}", { example: "192.168.1.20-192.168.1.29" }),
      }),
    },
    command: (it) => [
      "network",
      "create",
      it.name,
      option("--range", it.range),
      option("--router", it.router),
      option("--external-network", it.external),
      option("--pools", splitList(it.pools).join(",")),
      inProject(it.project),
    ],
    // Later requests name the network, because its id is not known yet.
    requests: ({ name, project, range, router, external, pools }) => [
      call("POST", "/v1/networks", {
        name,
        project,
        external_network: external || undefined,
      } satisfies Api["NetworkCreate"]),
      call("POST", "/v1/subnets", {
        name,
        project,
        range,
        network: name,
        settings: pools ? { pools: splitList(pools) } : undefined,
      } satisfies Api["SubnetCreate"]),
      !!router && changeRouter(router, project, { connect: [name] }),
    ],
    done: (made: Network) => thenOpen("networks", made.id),
  }));

function routing(network: Network) {
  const project = network.project?.id;
  const command = (verb: string, router: string) => ["router", verb, router, network.name, inProject(project)];
  const { router } = network;
  if (router) {
    return destructive(t("Disconnect from the router"), () => ({
      title: `${t("Disconnect from the router")}: ${network.name}`,
      command: () => command("disconnect", router.name),
      requests: () => changeRouter(router.id, project, { disconnect: [network.id] }),
    }));
  }
  return action(t("Connect to a router"), () => ({
    title: `${t("Connect to a router")}: ${network.name}`,
    fields: { router: objectField(t("Router"), "/v1/routers", project) },
    command: (it) => command("connect", it.router),
    requests: (it) => changeRouter(it.router, project, { connect: [network.id] }),
  }));
}

const edit = (network: Network) =>
  editing<Network, Api["NetworkSettings"]>(t("Edit"), {
    title: `${t("Edit")}: ${network.name}`,
    read: `/v1/networks/${network.id}`,
    fields: ({ settings }) => ({
      enabled: setting("--enabled=%", switchField(t("Enabled"), settings?.enabled ?? true)),
      port_security: setting(
        "--port-security=%",
        switchField(t("New ports have a firewall"), settings?.port_security ?? true),
      ),
    }),
    command: on("network set", network),
    requests: (settings) => call("PATCH", `/v1/networks/${network.id}`, { settings } satisfies Api["NetworkChange"]),
  });

/** A picture stays readable up to this many boxes. */
const BOXES_MAX = 48;

function useAttached(network: Network) {
  const list = (path: string) => url(`/v1/${path}`, { project: network.project?.id });
  const ports = useItems<Api["PortResource"]>(list("ports"));
  const databases = useItems<Database>(list("databases"));
  const volumes = useItems<Volume>(list("volumes"));
  const apps = useItems<Api["AppResource"]>(list("apps"));
  const isHere = (it?: Api["Reference"] | null) => it?.id === network.id;
  const box = (
    kind: string,
    item: Api["Reference"],
    addresses: (string | null | undefined)[],
    outside?: string | null,
  ) => ({ kind, item, addresses, outside });
  const data = ports.data &&
    apps.data &&
    databases.data &&
    volumes.data && [
      ...ports.data.flatMap((it) =>
        isHere(it.network) && it.vm ? [box("vm", it.vm, it.addresses, it.floating_ip)] : [],
      ),
      ...apps.data
        .filter((it) => isHere(it.network))
        .map((it) =>
          box(
            "app",
            it,
            it.instances.flatMap((instance) => instance.addresses),
          ),
        ),
      ...databases.data
        .filter((it) => isHere(it.network))
        .map((it) => box("database", it, it.addresses, it.public?.address)),
      ...volumes.data.filter((it) => isHere(it.share?.network)).map((it) => box("share", it, [it.share?.address])),
    ];
  return { data, error: ports.error ?? apps.error ?? databases.error ?? volumes.error };
}

function Diagram({ item }: { item: Network }) {
  const attached = useAttached(item);
  const router = useGet<Api["RouterResource"]>(!!item.router && `/v1/routers/${item.router.id}`).data;
  const neighbours = router?.networks.filter((it) => it.id !== item.id) ?? [];
  return (
    <Section title={t("Diagram")}>
      <div class="card diagram">
        {router?.way_out && <div class="box outside">{t("Outside the city")}</div>}
        {item.external_network && (
          <div class="box outside">
            {t("External network")} {item.external_network.name}
          </div>
        )}
        {router && (
          <div class="box">
            <span>
              <span class="muted">{t("Router")}</span> {router.name}
            </span>
            {neighbours.map((it) => (
              <span key={it.id}>
                ↔ <Link to="networks" item={it} />
              </span>
            ))}
          </div>
        )}
        <div class="bus">
          <strong>{item.name}</strong> <Codes of={item.ranges} />
        </div>
        <Loaded from={attached}>
          {(boxes) => (
            <ul>
              {folded(boxes, BOXES_MAX).shown.map((it, at) => (
                <li key={at} class="box">
                  <span>
                    <span class="muted">{word(it.kind)}</span> <Link to={`${it.kind}s`} item={it.item} />
                  </span>
                  <Codes of={it.addresses} />
                  {it.outside && (
                    <span class="hint">
                      {t("Floating IP")} <code>{it.outside}</code>
                    </span>
                  )}
                </li>
              ))}
              {folded(boxes, BOXES_MAX).more > 0 && (
                <li class="box">{t("and {count} more", { count: folded(boxes, BOXES_MAX).more })}</li>
              )}
              {boxes.length === 0 && <li class="box muted">{t("Nothing is connected yet.")}</li>}
            </ul>
          )}
        </Loaded>
      </div>
    </Section>
  );
}

function Verdict({ trace }: { trace: Api["NetworkTrace"] }) {
  return (
    <div class={`notice ${trace.is_allowed ? "good" : "bad"}`}>
      <p>
        <Phase of={trace.is_allowed ? "allowed" : "refused"} /> <Said text={trace.why} />
      </p>
      {trace.security_group && (
        <p>
          {t("Security group")}: <Link to="security-groups" item={trace.security_group} />
        </p>
      )}
    </div>
  );
}

function Trace({ item }: { item: Network }) {
  const project = item.project?.id;
  const vms = useItems<Api["Vm"]>(url("/v1/vms", { project })).data ?? [];
  const [values, setValues] = useState({ from: "", to: "", protocol: "tcp", port: "22" });
  const [result, setResult] = useState<preact.ComponentChild>();
  const { from, to, protocol, port } = values;
  const bind = (name: keyof typeof values, id: string) => ({
    id,
    name,
    required: true,
    value: values[name],
    onInput: (event: Event) => {
      setValues({ ...values, [name]: (event.currentTarget as HTMLInputElement).value });
      setResult(undefined);
    },
  });
  const submit = (event: Event) => {
    event.preventDefault();
    const packet = protocol === "icmp" ? protocol : `${protocol}:${port}`;
    const labels = { from: t("From"), to: t("To"), packet: t("Port") };
    get<Api["NetworkTrace"]>(url("/v1/network-trace", { from, to, packet, project })).then(
      (trace) => setResult(<Verdict trace={trace} />),
      (error) => setResult(<Problem error={asApiError(error)} labels={labels} />),
    );
  };
  const target = protocol === "icmp" ? to || "TO" : `${to.includes(":") ? `[${to}]` : to || "TO"}:${port}`;
  return (
    <form class="stack" onSubmit={submit}>
      <p class="muted">
        {t("Would a connection be allowed, and by which rule? Name a VM or an address at each end. Nothing is sent.")}
      </p>
      <div class="toolbar">
        <Labelled label={t("From")}>
          {(id) => <input {...bind("from", id)} list="trace-ends" autocapitalize="none" />}
        </Labelled>
        <Labelled label={t("To")}>
          {(id) => <input {...bind("to", id)} list="trace-ends" autocapitalize="none" />}
        </Labelled>
        <Labelled label={t("Protocol")}>
          {(id) => (
            <select {...bind("protocol", id)}>
              {["tcp", "udp", "icmp"].map((it) => (
                <option key={it} value={it}>
                  {it.toUpperCase()}
                </option>
              ))}
            </select>
          )}
        </Labelled>
        {protocol !== "icmp" && (
          <Labelled label={t("Port")}>
            {(id) => <input {...bind("port", id)} type="number" min={1} max={65_535} />}
          </Labelled>
        )}
        <button type="submit" class="primary">
          {t("Trace")}
        </button>
      </div>
      <datalist id="trace-ends">
        {vms.map((vm) => (
          <option key={vm.id} value={vm.name} />
        ))}
      </datalist>
      <div role="status">{result}</div>
      <Command
        label={t("The same on the command line")}
        line={commandLine([
          "network",
          "trace",
          from || "FROM",
          target,
          protocol === "udp" && "--udp",
          inProject(project),
        ])}
      />
    </form>
  );
}

const RoutingTab = lazy(async () => (await import("./network-parts")).Routing);

export const networks = screenOf<Network>({
  ...NETWORKS,
  title: "Networks",
  about: "Private networks. A project gets its first one with its first VM, application or database.",
  owner: "project",
  create: createNetwork,
  actions: (it) => [
    may.change(it) && edit(it),
    may.change(it) && !it.external_network && routing(it),
    may.change(it) && deletion(NETWORKS, it),
  ],
  columns: () => [
    [t("Address range"), (it) => <Codes of={it.ranges} />],
    [t("Router"), (it) => it.router?.name],
    [t("External network"), (it) => it.external_network?.name],
    [t("Ports"), (it) => it.ports],
  ],
  essentials: (it) => [[t("Address range"), <Codes of={it.ranges} />]],
  facts: (it) => [
    [t("Router"), it.router?.name],
    [t("Ports"), it.ports],
  ],
  Summary: Diagram,
  tabs: () => [
    { route: "routing", title: t("Routing"), View: RoutingTab },
    { route: "trace", title: t("Trace"), View: Trace },
    eventsTab(),
  ],
});
