// A project's data policy, its purposes, its trash and its two-person rule.
import { may, projectName } from "../api/access";
import { send, url } from "../api/client";
import { useGet } from "../api/hooks";
import type { Api, Named } from "../api/types";
import { inProject, option, splitList } from "../forms/command";
import {
  action,
  checkboxField,
  type Field,
  numberField,
  orNone,
  readRows,
  rowsField,
  section,
  selectField,
  type Values,
} from "../forms/model";
import { switchField, textField, wordChoices } from "../forms/settings";
import { t } from "../i18n";
import { country, duration } from "../i18n/format";
import { word } from "../i18n/words";
import { Loaded, Said } from "../ui/notices";
import { Panel } from "../ui/Panel";
import { Facts } from "../ui/parts";
import { TwoPersonRule } from "./approvals";

type Project = Api["Project"];
const CLASSES = ["public", "internal", "personal", "special"] as const;
const REGIONS = ["home", "eea", "adequacy"] as const;
const placeName = (place: string) =>
  place === "home" ? t("The city's country") : /^[A-Z]{2}$/.test(place) ? country(place) : word(place);

function readClause({ rule }: Api["Clause"]) {
  const [name = "", places = ""] = rule.split(":");
  return { name, places: splitList(places) };
}

function policyFields({ classes, policy }: Api["DataRules"]): Record<string, Field | false> {
  const rows = policy.map(readClause).map(({ name, places }) => ({
    name,
    regions: REGIONS.filter((it) => places.includes(it)).join(),
    countries: places.filter((it) => !REGIONS.some((region) => region === it)).join(", "),
  }));
  const regions = new Set(["home", "home,eea", REGIONS.join(), "", ...rows.map((it) => it.regions)]);
  const choices = [...regions].map((value) => ({
    value,
    text: splitList(value).map(placeName).join(" + ") || t("None"),
  }));
  const columns: Record<string, Field> = {
    name: selectField(t("Class"), wordChoices(...CLASSES), "personal"),
    regions: { ...selectField(t("Allowed places"), choices), optional: true },
    countries: { ...textField(t("Further countries")), placeholder: "ES, FR" },
  };
  return {
    ...section(
      t("Classes of data"),
      Object.fromEntries(CLASSES.map((it) => [it, switchField(word(it), classes.includes(it))])),
    ),
    ...section(t("Policy"), {
      policy: {
        ...rowsField(t("Rules"), t("Add a rule"), columns, rows),
        hint: t("A rule also applies to all more sensitive classes."),
      },
      move: checkboxField(t("Move data that is elsewhere")),
    }),
  };
}

const rulesIn = (values: Values): Api["DataRulesSet"] => ({
  classes: CLASSES.filter((it) => values[it]),
  policy: readRows<"name" | "regions" | "countries">(values.policy ?? "").map(
    (it) => `${it.name}:${splitList(`${it.regions},${it.countries.toUpperCase()}`)}`,
  ),
  move_data: !!values.move,
});

const setPolicy = ({ id, name }: Project, now: Api["DataRules"]) =>
  action(t("Change the policy"), () => ({
    title: `${t("Change the policy")}: ${name}`,
    verb: t("Save"),
    manual: "operating/residency/a-projects-policy",
    fields: policyFields(now),
    command(values) {
      const { classes, policy, move_data } = rulesIn(values);
      const clauses = policy.length > 0 ? policy.map((it) => option("--clause", it)) : "--anywhere";
      return ["project", "policy", projectName(id), option("--class", classes.join()), clauses, move_data && "--move"];
    },
    run: (values) => send("PUT", `/v1/projects/${id}/data-rules`, rulesIn(values)),
  }));

const classify = ({ id }: Project, classes: string[]) =>
  action(t("Classify an object"), () => ({
    title: t("Classify an object"),
    intro: t("By default, an object has the project's most sensitive class."),
    fields: {
      kind: selectField(t("Kind"), wordChoices("app", "database", "vm", "volume", "image")),
      name: {
        label: t("Name"),
        type: "select",
        source: {
          path: (it) => url(`/v1/${it.kind}s`, { project: id }),
          choice: (it: Named) => it.project?.id === id && { value: it.name, text: it.name },
        },
      },
      class: orNone(selectField(t("Class"), wordChoices(...classes)), t("Default")),
    },
    command: (it) => ["project", "classify", it.kind, it.name, it.class || "default", inProject(id)],
    run: (it) =>
      send("PUT", `/v1/projects/${id}/data-class`, {
        ...it,
        class: it.class || undefined,
      } satisfies Api["DataClassSet"]),
  }));

function Residency({ item, data: { rules, next, misplaced } }: { item: Project; data: Api["ProjectData"] }) {
  const shown = next ?? rules;
  return (
    <Panel
      title={t("Data residency")}
      actions={[
        may.administer() && setPolicy(item, shown),
        may.manage(item.id) && rules.classes.length > 1 && classify(item, rules.classes),
      ]}
    >
      {next && <p class="notice warn">{t("This policy takes effect when all data has moved.")}</p>}
      {misplaced.map((text) => (
        <p key={text} class="notice warn">
          <Said text={text} />
        </p>
      ))}
      <Facts
        of={[
          [t("Classes of data"), shown.classes.map(word).join(", ") || t("None")],
          [
            t("Allowed places"),
            shown.policy
              .map(readClause)
              .map((it) => `${word(it.name)}: ${it.places.map(placeName).join(", ")}`)
              .join("; ") || t("Anywhere"),
          ],
        ]}
      />
    </Panel>
  );
}

function Purposes({ item }: { item: Project }) {
  const [purposes, basis] = [item.annotations?.description, item.annotations?.metadata?.["legal-basis"]];
  const edit = action(t("Edit"), () => ({
    title: `${t("Purposes")}: ${item.name}`,
    verb: t("Save"),
    fields: { description: textField(t("Purposes"), purposes), basis: { label: t("Legal basis"), initial: basis } },
    command: (it) => [
      "annotate",
      "project",
      projectName(item.id),
      `--description=${it.description}`,
      `--metadata=legal-basis=${it.basis}`,
    ],
    run: (it) =>
      send("PATCH", `/v1/annotations/project/${item.id}`, {
        description: it.description,
        metadata: { "legal-basis": it.basis },
      } satisfies Api["AnnotationsChange"]),
  }));
  return (
    <Panel title={t("Record of processing")} actions={[may.manage(item.id) && edit]}>
      <Facts
        of={[
          [t("Purposes"), purposes || t("None")],
          [t("Legal basis"), basis ?? t("None")],
        ]}
      />
    </Panel>
  );
}

function Retention({ project }: { project: string }) {
  const path = `/v1/projects/${project}/trash-settings`;
  const edit = (seconds: number) =>
    action(t("Change the retention"), () => ({
      title: t("Change the retention"),
      fields: {
        days: {
          ...numberField(t("Days"), Math.ceil(seconds / 86_400), 0, 365),
          hint: t("With 0, deletions are final."),
        },
      },
      command: (it) => ["trash", "retention", `${it.days}d`, inProject(project)],
      run: (it) => send("PUT", path, { retention_s: Number(it.days) * 86_400 } satisfies Api["TrashSettingsSet"]),
    }));
  return (
    <Loaded from={useGet<Api["TrashSettings"]>(path)}>
      {({ retention_s }) => (
        <Panel title={t("Trash")} actions={[may.manage(project) && edit(retention_s)]}>
          <Facts of={[[t("Retention"), duration(retention_s)]]} />
        </Panel>
      )}
    </Loaded>
  );
}

export const ProjectPolicy = ({ item }: { item: Project }) => (
  <>
    <Loaded from={useGet<Api["ProjectData"]>(`/v1/projects/${item.id}/data-rules`)}>
      {(data) => <Residency item={item} data={data} />}
    </Loaded>
    <Purposes item={item} />
    <Retention project={item.id} />
    {(may.audit() || may.seeWorkloads(item.id)) && <TwoPersonRule project={item.id} />}
  </>
);
