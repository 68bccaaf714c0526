// Staff-only access, for deployments and for existing sites.
import type { Api } from "../../api/types";
import { option, splitList, type Words } from "../../forms/command";
import { type Field, selectField, type Values } from "../../forms/model";
import { t } from "../../i18n";

type Key = "access" | "groups" | "networks";
export type Access = Values<Key>;
type Rule = Api["StaffOnly"] | null | undefined;

export const accessOf = (rule: Rule) => (rule ? t("Staff only") : t("Everybody"));

export const accessValues = (rule?: Rule): Access => ({
  access: rule ? "staff" : "public",
  groups: rule?.groups?.join("\n") ?? "",
  networks: rule?.networks?.join(", ") ?? "",
});

export function accessFields(rule?: Rule): Record<Key, Field> {
  const initial = accessValues(rule);
  const shared = { optional: true, when: (it: Values) => it.access === "staff" } as const;
  const choices = [
    { value: "public", text: t("Everybody") },
    { value: "staff", text: t("Staff only") },
  ];
  return {
    access: selectField(t("Who may open it"), choices, initial.access),
    groups: {
      ...shared,
      label: t("Directory groups"),
      type: "lines",
      initial: initial.groups,
      hint: t("One on each line. Visitors log in, and must be in one of them."),
      // Two empty lists would make the site public.
      check: (text, { networks = "" }) =>
        groupsOf(text).length + splitList(networks).length === 0 && t("Name at least one group or network."),
    },
    networks: {
      ...shared,
      label: t("Office networks"),
      initial: initial.networks,
      placeholder: "192.168.1.0/24",
      hint: t("With groups and networks, a visitor needs both."),
    },
  };
}

/** A group's name may contain commas and blanks. */
const groupsOf = (text: string) =>
  text
    .split("\n")
    .map((it) => it.trim())
    .filter(Boolean);

export const accessOptions = ({ groups, networks }: Access): Words => [
  groupsOf(groups).map((it) => option("--staff-group", it)),
  option("--staff-network", splitList(networks).join()),
];

export const accessRule = (it: Access): Api["StaffOnly"] => ({
  groups: groupsOf(it.groups),
  networks: splitList(it.networks),
});
