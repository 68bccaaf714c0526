// The routes and published ports that lead to the services of a Compose file.
import { may } from "../../api/access";
import type { Api, App } from "../../api/types";
import { on, option, splitList } from "../../forms/command";
import { action, destructive, type Field, numberField, selectField } from "../../forms/model";
import { t } from "../../i18n";
import { ActionButton, Actions } from "../../ui/Actions";
import { Said } from "../../ui/notices";
import { Codes, Section, WebLink } from "../../ui/parts";
import { Table } from "../../ui/Table";
import { changeApp, removeRoute } from "../app-forms";

type Port = Api["AppPort"];

const serviceField = (app: App) =>
  selectField(
    t("Service"),
    (app.services ?? []).map(({ name }) => ({ value: name, text: name })),
  );

const allowField = (initial?: string): Field => ({
  label: t("Networks that may connect"),
  placeholder: "203.0.113.0/24",
  hint: t("{range} admits everybody.", { range: "0.0.0.0/0" }),
  initial,
});

const addServiceRoute = (app: App) =>
  may.change(app) &&
  action(t("Add a host name for a service"), () => ({
    title: `${t("Add a host name for a service")}: ${app.name}`,
    intro: t("The host name has to resolve to {addresses}.", { addresses: app.router_addresses.join(", ") }),
    manual: "operating/published-ports",
    fields: {
      route: {
        label: t("Host name"),
        apiName: "add_service_routes",
        hint: t("For example: {example}", { example: "staff.example.org" }),
      },
      service: serviceField(app),
      inner: numberField(t("Port in the container"), 80, 1, 65_535),
    },
    command: (it) => on("app route add", app, it.route, option("--to", `${it.service}:${it.inner}`)),
    requests: (it) => changeApp(app, { add_service_routes: { [it.route]: `${it.service}:${it.inner}` } }),
  }));

const publishCommand = (app: App, target: string, port: string, allow: string) =>
  on("app port publish", app, target, option("--port", port), option("--allow", splitList(allow).join(",")));

const publishRequest = (app: App, target: string, port: string, allow: string) =>
  changeApp(app, { publish: [{ target, port: port ? Number(port) : undefined, allow: splitList(allow) }] });

const publish = (app: App) =>
  may.change(app) &&
  action(t("Publish a port"), () => ({
    title: `${t("Publish a port")}: ${app.name}`,
    manual: "operating/published-ports",
    fields: {
      service: serviceField(app),
      inner: {
        label: t("Port in the container"),
        apiName: "target",
        hint: t("One port, or a range such as {example}.", { example: "10000-10010" }),
      },
      protocol: selectField(t("Protocol"), [
        { value: "tcp", text: "TCP" },
        { value: "udp", text: "UDP" },
      ]),
      port: {
        label: t("Published port"),
        type: "number",
        min: 1,
        max: 65_535,
        optional: true,
        hint: t("Empty: a free one. Ports outside 20000 to 29999 need an operator."),
      },
      allow: allowField(),
    },
    command: (it) => publishCommand(app, `${it.service}:${it.inner}/${it.protocol}`, it.port, it.allow),
    requests: (it) => publishRequest(app, `${it.service}:${it.inner}/${it.protocol}`, it.port, it.allow),
  }));

const changeNetworks = (app: App, { published, target, port, allow }: Port) =>
  action(t("Replace the networks"), () => ({
    title: `${t("Replace the networks")}: ${published}`,
    fields: { allow: allowField(allow.join(", ")) },
    command: (it) => publishCommand(app, target, String(port), it.allow),
    requests: (it) => publishRequest(app, target, String(port), it.allow),
  }));

const unpublish = (app: App, { published }: Port) =>
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${published}`,
    command: () => on("app port unpublish", app, published),
    requests: () => changeApp(app, { unpublish: [published] }),
  }));

const standing = ({ held }: { held?: string | null }) => (held ? <Said text={held} /> : t("Served"));

/** `urlOf` gives the address of a route. */
export function ServicePorts({ app, urlOf }: { app: App; urlOf(route: string): string }) {
  const routes = app.service_routes ?? [];
  const ports = app.ports ?? [];
  const isComposed = app.runtime === "oci" && !!app.services?.length;
  if (!isComposed && routes.length + ports.length === 0) return null;

  return (
    <>
      <Section title={t("Host names of services")} aside={<Actions of={[addServiceRoute(app)]} />}>
        <Table
          label={t("Host names of services")}
          rows={routes}
          empty={t("No other HTTP port has a host name.")}
          columns={[
            [t("Address"), (it) => <WebLink url={urlOf(it.route)} />],
            [t("Service"), (it) => <Codes of={[it.target]} />],
            [t("Status"), standing],
            may.change(app) && ["", (it) => <ActionButton action={removeRoute(app, it.route)} look="small" />],
          ]}
        />
      </Section>
      <Section title={t("Published ports")} aside={<Actions of={[publish(app)]} />}>
        <Table
          label={t("Published ports")}
          rows={ports}
          empty={t("No TCP or UDP port is published.")}
          columns={[
            [t("Address"), (it) => <Codes of={app.router_addresses.map((address) => `${address}:${it.published}`)} />],
            [t("Service"), (it) => <Codes of={[it.target]} />],
            [t("Networks that may connect"), (it) => <Codes of={it.allow} />],
            [t("Status"), standing],
            may.change(app) && [
              "",
              (it) => <Actions of={[changeNetworks(app, it), unpublish(app, it)]} look="small" />,
            ],
          ]}
        />
      </Section>
    </>
  );
}
