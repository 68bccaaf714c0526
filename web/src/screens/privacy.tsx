// Data protection: the record of processing, the countries' legal bases, and erasures.
import { may, projectLabel } from "../api/access";
import { call } from "../api/client";
import { useAll, useGet } from "../api/hooks";
import type { Api, Page } from "../api/types";
import { editing } from "../forms/edit";
import { action, orNone, selectField, thenOpen, type Values } from "../forms/model";
import { textField, wordChoices } from "../forms/settings";
import { t } from "../i18n";
import { country } from "../i18n/format";
import { word } from "../i18n/words";
import { href } from "../route";
import { ActionButton } from "../ui/Actions";
import type { ScreenProps } from "../ui/kind";
import { Said } from "../ui/notices";
import { ListPanel } from "../ui/Panel";
import { Links, PageHeader } from "../ui/parts";
import { signedDownload } from "./records";

const setController = () =>
  editing<Api["Controller"], { controller: string }>(t("Name the controller"), {
    title: t("Name the controller"),
    read: "/v1/controller",
    fields: (now) => ({ controller: { label: t("Name and postal address"), initial: now.controller ?? "" } }),
    command: (it) => ["processing", "controller", it.controller],
    requests: (changed) => call("PUT", "/v1/controller", changed satisfies Api["Controller"]),
  });

function Processing() {
  const { data, error } = useGet<Api["ProcessingRecord"]>("/v1/processing");
  return (
    <ListPanel
      title={t("Record of processing")}
      about={data?.controller ?? undefined}
      actions={[may.administer() && setController()]}
      from={{ data: data?.activities, error }}
      columns={[
        [t("Project"), (it) => <a href={href("projects", it.project.id, "policy")}>{projectLabel(it.project)}</a>],
        [t("Purposes"), (it) => it.purposes],
        [t("Legal basis"), (it) => it.legal_basis],
        [t("Classes of data"), (it) => it.data_classes.map(word).join(", ") || undefined],
        [t("Location"), (it) => <Said text={it.locations.join(", ")} />],
      ]}
    />
  );
}

function setBasis({ country: code }: Api["LegalBasis"]) {
  type Basis = Values<"basis" | "until">;
  type Bases = Page<Api["LegalBasis"]>;
  function stored({ items }: Bases): Basis {
    const [basis = "", until = ""] = items.find((it) => it.country === code && it.is_set)?.basis.split(":") ?? [];
    return { basis, until };
  }
  function basisOf(changed: Partial<Basis>, now: Bases) {
    const { basis, until } = { ...stored(now), ...changed };
    return basis === "adequacy" && until ? `${basis}:${until}` : basis || undefined;
  }
  return editing<Bases, Basis>(t("Edit"), {
    title: `${t("Legal basis")}: ${country(code)}`,
    manual: "operating/residency/when-the-legal-basis-changes",
    read: "/v1/legal-bases",
    fields: (now) => ({
      basis: {
        ...orNone(selectField(t("Legal basis"), wordChoices("eea", "adequacy", "none")), t("Default")),
        initial: stored(now).basis,
      },
      until: { ...textField(t("Expires"), stored(now).until), type: "date", when: (it) => it.basis === "adequacy" },
    }),
    command: (changed, now) => ["node", "law", code, basisOf(changed, now) ?? "default"],
    requests: (changed, now) =>
      call("PUT", `/v1/legal-bases/${code}`, { basis: basisOf(changed, now) } satisfies Api["LegalBasisSet"]),
  });
}

const LegalBases = () => (
  <ListPanel
    title={t("Countries")}
    from={useAll<Api["LegalBasis"]>("/v1/legal-bases")}
    columns={[
      [t("Name"), (it) => country(it.country)],
      [t("Legal basis"), (it) => it.basis.split(":").map(word).join(" → ")],
      [t("Servers"), (it) => <Links to="servers" items={it.nodes} />],
    ]}
    rowActions={may.administer() && ((it) => [setBasis(it)])}
  />
);

function Erasure({ project }: { project: string }) {
  const path = `/v1/erasures/${encodeURIComponent(project)}`;
  const { data, error } = useGet<Api["ProjectErasure"]>(path);
  const download = signedDownload("erasure", `${path}/signed`, (file) => [
    "project",
    "erasure",
    project,
    "--signed",
    file,
  ]);
  return (
    <ListPanel
      title={t("What remains of {name}", { name: data?.project.name ?? project })}
      actions={[data && download]}
      from={{ data: data?.left, error }}
      columns={[
        [t("Name"), (it) => it.name],
        [t("Kind"), (it) => word(it.kind)],
        [t("Location"), (it) => <Said text={it.place} />],
        [t("Retention"), (it) => <Said text={it.until} />],
      ]}
    />
  );
}

const findErasure = () =>
  action(t("Show an erasure"), () => ({
    title: t("Show an erasure"),
    fields: { project: { label: t("Project") } },
    command: (it) => ["project", "erasure", it.project],
    run: async (it) => thenOpen("privacy", it.project),
  }));

export const Privacy = ({ rest: [erased], siblings }: ScreenProps) => (
  <>
    <PageHeader title={t("Data protection")}>
      <ActionButton action={findErasure()} />
    </PageHeader>
    {siblings}
    {erased ? (
      <Erasure project={erased} />
    ) : (
      <>
        <Processing />
        <LegalBases />
      </>
    )}
  </>
);
