// The outbound proxy, its test, and the package mirrors.
import { send } from "../../api/client";
import type { Api } from "../../api/types";
import { option } from "../../forms/command";
import { editing, setting } from "../../forms/edit";
import { action, advanced, destructive, thenShow, type Values } from "../../forms/model";
import { authorityField, listField, secretField, textField, yesOrNo } from "../../forms/settings";
import { t } from "../../i18n";
import { Said } from "../../ui/notices";
import { Panel } from "../../ui/Panel";
import { Facts } from "../../ui/parts";
import { Table } from "../../ui/Table";
import { APP_SETTINGS, type SettingsProps, settingsCall } from "./shared";
import { TrustedCas } from "./trust";

type ProxyValues = Values<"url" | "user" | "password" | "ca"> & Record<"exceptions" | "build_domains", string[]>;

const setProxy = () =>
  editing<Api["AppSettings"], ProxyValues>(t("Set the proxy"), {
    title: t("Set the proxy"),
    manual: "operating/outbound-proxy",
    read: "/v1/app-settings",
    fields: ({ outbound_proxy: proxy }) => ({
      url: { label: t("Server and port"), initial: proxy?.url, placeholder: "proxy.town.example:3128" },
      user: {
        ...textField(
          t("User name"),
          "",
          proxy?.has_login ? `${t("Empty: unchanged.")} ${t("A new server or user needs the password.")}` : undefined,
        ),
        apiName: "login",
      },
      password: { ...secretField(t("Password")), optional: undefined, when: (it) => !!it.user },
      exceptions: { ...listField(t("Reached directly"), proxy?.exceptions), placeholder: "town.example, 10.0.0.0/8" },
      ca: advanced(authorityField()),
      build_domains: advanced(listField(t("Further domains for builds"), proxy?.build_domains)),
    }),
    command: (changed, now) => [
      ["proxy", "set", changed.url ?? now.outbound_proxy?.url],
      !!changed.user && [option("--user", changed.user), "--password-file=password.txt"],
      changed.exceptions && `--except=${changed.exceptions}`,
      changed.build_domains && `--build-domains=${changed.build_domains}`,
      option("--ca", changed.ca && "ca.pem"),
    ],
    requests: ({ user, password, ...changed }) =>
      settingsCall({ outbound_proxy: { ...changed, login: user ? `${user}:${password}` : undefined } }),
  });

const removeProxy = () =>
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${t("Proxy")}`,
    warning: () => t("Backups, certificates and builds fail if the servers have no other way to the internet."),
    command: () => ["proxy", "remove"],
    requests: () => settingsCall({ outbound_proxy: { url: "" } }),
  }));

const test = () =>
  action(t("Test the connection"), () => ({
    title: t("Test the connection"),
    fields: { url: textField("URL", "", t("Empty: the destinations in the city's settings.")) },
    command: (it) => ["proxy", "test", it.url || false],
    async run(it) {
      const { checks } = await send<Api["OutboundReport"]>("POST", "/v1/outbound-test", { url: it.url || undefined });
      return thenShow(
        <Table
          label={t("Test the connection")}
          rows={checks.sort((a, b) => a.node.localeCompare(b.node, "en", { numeric: true }))}
          empty={t("The settings name no destination. Enter a URL.")}
          columns={[
            [t("Server"), (row) => row.node],
            [t("To"), (row) => row.destination],
            [t("Proxy"), (row) => yesOrNo(!!row.proxy)],
            [
              t("Status"),
              (row) =>
                row.failure ? (
                  <span class="field-error">
                    <Said text={row.failure} />
                  </span>
                ) : (
                  <span class="badge good">{t("Connected")}</span>
                ),
            ],
          ]}
        />,
      );
    },
  }));

const MIRRORS: Values = { debian: "Debian", pypi: "PyPI", npm: "npm", composer: "Composer", images: "OCI" };

/** The keys and labels of the usual mirrors, and of those that the city has for a registry's host. */
const mirrors = (now: Api["AppSettings"]) =>
  Object.keys({ ...MIRRORS, ...now.registries }).map((key) => [key, MIRRORS[key] ?? key] as const);

const addImageMirror = () =>
  action(t("Add a mirror of an image registry"), () => ({
    title: t("Add a mirror of an image registry"),
    manual: "operating/app-settings/registries",
    fields: {
      host: { label: t("Image registry"), placeholder: "images.example.org" },
      url: { label: "URL", placeholder: "https://mirror.town.example/cache", apiName: "registries" },
    },
    command: (values) => [APP_SETTINGS, `--registry=${values.host}=${values.url}`],
    requests: (values) => settingsCall({ registries: { [values.host]: values.url } }),
  }));

const setMirrors = () =>
  editing<Api["AppSettings"], Values>(t("Set the mirrors"), {
    title: t("Set the mirrors"),
    manual: "operating/app-settings/registries",
    read: "/v1/app-settings",
    fields: (now) =>
      Object.fromEntries(
        mirrors(now).map(([key, name]) => [key, setting(`--registry=${key}=%`, textField(name, now.registries[key]))]),
      ),
    command: APP_SETTINGS,
    requests: (changed) => settingsCall({ registries: changed as Values }),
  });

export function ProxySettings({ now }: SettingsProps) {
  const proxy = now.outbound_proxy;
  return (
    <>
      <Panel
        title={t("Proxy")}
        about={t("For networks that reach the internet only through an HTTP proxy.")}
        actions={[setProxy(), test(), !!proxy && removeProxy()]}
      >
        <Facts
          of={[
            [t("Server"), proxy?.url ?? t("None")],
            !!proxy && [t("Password"), yesOrNo(proxy.has_login)],
            !!proxy && [t("CA certificate"), yesOrNo(proxy.has_ca)],
            [t("Reached directly"), proxy?.exceptions.join(", ") || undefined],
          ]}
        />
      </Panel>
      <Panel title={t("Package mirrors")} actions={[setMirrors(), addImageMirror()]}>
        <Facts of={mirrors(now).map(([key, name]) => [name, now.registries[key] ?? t("Default")])} />
      </Panel>
      <TrustedCas now={now} />
    </>
  );
}
