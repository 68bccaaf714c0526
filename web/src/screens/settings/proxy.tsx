// The outbound proxy, its test, and the package mirrors.
import { send } from "../../api/client";
import type { Api } from "../../api/types";
import { option, splitList } from "../../forms/command";
import { editing, setting } from "../../forms/edit";
import { action, advanced, thenShow, type Values } from "../../forms/model";
import { authorityField, secretField, textField, yesOrNo } from "../../forms/settings";
import { t } from "../../i18n";
import { Said } from "../../ui/notices";
import { Panel, removal } from "../../ui/Panel";
import { Facts } from "../../ui/parts";
import { Table } from "../../ui/Table";
import { APP_SETTINGS, type SettingsProps, saveSettings, settingsCall } from "./shared";

const setProxy = (proxy: Api["AppSettings"]["outbound_proxy"]) =>
  action(t("Set the proxy"), () => ({
    title: t("Set the proxy"),
    verb: t("Save"),
    manual: "operating/outbound-proxy",
    fields: {
      address: {
        label: t("Server and port"),
        initial: proxy?.url,
        placeholder: "proxy.town.example:3128",
        apiName: "outbound_proxy.url",
      },
      user: textField(
        t("User name"),
        "",
        proxy?.has_login ? `${t("Empty: unchanged.")} ${t("A new server or user needs the password.")}` : undefined,
      ),
      password: { ...secretField(t("Password")), optional: undefined, when: (it) => !!it.user },
      exceptions: {
        ...textField(t("Reached directly"), proxy?.exceptions.join(", ")),
        placeholder: "town.example, 10.0.0.0/8",
        apiName: "outbound_proxy.exceptions",
      },
      ca: advanced({ ...authorityField(), apiName: "outbound_proxy.ca" }),
      builds: advanced(textField(t("Further domains for builds"), proxy?.build_domains.join(", "))),
    },
    command: (it) => [
      "proxy",
      "set",
      it.address,
      !!it.user && [option("--user", it.user), "--password-file=password.txt"],
      `--except=${splitList(it.exceptions)}`,
      `--build-domains=${splitList(it.builds)}`,
      option("--ca", it.ca && "ca.pem"),
    ],
    run: (it) =>
      saveSettings({
        outbound_proxy: {
          url: it.address,
          login: it.user ? `${it.user}:${it.password}` : undefined,
          ca: it.ca || undefined,
          exceptions: splitList(it.exceptions),
          build_domains: splitList(it.builds),
        },
      }),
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

const MIRRORS = Object.entries({ debian: "Debian", pypi: "PyPI", npm: "npm", composer: "Composer" });

const setMirrors = () =>
  editing<Api["AppSettings"], Values>(t("Set the mirrors"), {
    title: t("Set the mirrors"),
    manual: "operating/app-settings/registries",
    read: "/v1/app-settings",
    fields: (now) =>
      Object.fromEntries(
        MIRRORS.map(([key, name]) => [key, setting(`--registry=${key}=%`, textField(name, now.registries[key]))]),
      ),
    command: APP_SETTINGS,
    requests: (changed) => settingsCall({ registries: changed as Values }),
  });

export function ProxySettings({ now }: SettingsProps) {
  const proxy = now.outbound_proxy;
  const remove = removal(
    t("Proxy"),
    t("Backups, certificates and builds fail if the servers have no other way to the internet."),
    ["proxy", "remove"],
    () => saveSettings({ outbound_proxy: { url: "" } }),
  );
  return (
    <>
      <Panel
        title={t("Proxy")}
        about={t("For networks that reach the internet only through an HTTP proxy.")}
        actions={[setProxy(proxy), test(), !!proxy && remove]}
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
      <Panel title={t("Package mirrors")} actions={[setMirrors()]}>
        <Facts of={MIRRORS.map(([key, name]) => [name, now.registries[key] ?? t("Default")])} />
      </Panel>
    </>
  );
}
