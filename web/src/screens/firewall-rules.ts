// Firewall rules as fields: a protocol, ports and a peer.
import { call } from "../api/client";
import type { Api, Named } from "../api/types";
import { on, option, splitList } from "../forms/command";
import { type Field, readRows, rowsField, selectField, type Values } from "../forms/model";
import { textField } from "../forms/settings";
import { t } from "../i18n";
import { removing } from "../ui/Panel";
import type { Column } from "../ui/Table";

type Traffic = Values<"protocol" | "ports">;
export const protocolChoices = (...names: string[]) => names.map((value) => ({ value, text: value.toUpperCase() }));

export const trafficFields = (): Record<keyof Traffic, Field> => ({
  protocol: selectField(t("Protocol"), [...protocolChoices("tcp", "udp", "icmp"), { value: "any", text: t("All") }]),
  ports: { label: t("Ports"), placeholder: "443, 8000-8010", when: (it) => ["tcp", "udp"].includes(it.protocol ?? "") },
});

/** As the API takes them: `tcp:443`. Blank ports stay invalid, and do not become all ports. */
export function trafficOf({ protocol, ports }: Traffic): string[] {
  if (!["tcp", "udp"].includes(protocol)) return [protocol];
  const each = splitList(ports.replace(/\s*[-–]\s*/g, "-"));
  return (each.length > 0 ? each : ["PORT"]).map((port) => `${protocol}:${port}`);
}

export const ruleFields = () => ({ ...trafficFields(), from: { ...textField(t("From")), placeholder: t("Anywhere") } });
export const rulesOf = (it: Traffic & { from: string }): Api["SecurityRule"][] =>
  trafficOf(it).map((allow) => ({ allow, from: it.from || undefined }));

export const rulesField = (): Field => ({
  ...rowsField(t("Allowed incoming traffic"), t("Add a rule"), ruleFields()),
  hint: `${t("From")}: ${t("An address range or a security group. Empty: from anywhere.")}`,
});

export const readRules = (rows = "") => readRows<keyof Traffic | "from">(rows).flatMap(rulesOf);

/** `--allow` cannot name a source. A form with one shows no command, because that would allow more. */
export const fitsAllowOption = (rows?: string) => readRules(rows).every((it) => !it.from);
export const allowOption = (rows?: string) =>
  option(
    "--allow",
    readRules(rows)
      .map((it) => it.allow)
      .join(","),
  );

export const changeGroup = (group: Named, body: Api["SecurityGroupChange"]) =>
  call("PATCH", `/v1/security-groups/${group.id}`, body);

export const removeRule = (group: Named, rule: Api["SecurityRule"]) =>
  removing(
    rule.allow,
    on("security-group revoke", group, rule.allow, option("--from", rule.from)),
    changeGroup(group, { remove: [rule] }),
  );

export const ruleColumns = (peer = t("From")): Column<Api["SecurityRule"]>[] => [
  [t("Protocol"), (it) => (it.allow === "any" ? t("All") : it.allow.split(":")[0]?.toUpperCase())],
  [t("Ports"), (it) => it.allow.split(":")[1]],
  [peer, (it) => it.from ?? t("Anywhere")],
];
