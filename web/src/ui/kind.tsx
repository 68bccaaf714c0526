// The description and the detail page of a kind of object. A new kind needs a `Kind` and a line in shell/sections.ts.
import type { ComponentChildren, ComponentType } from "preact";
import { useMemo } from "preact/hooks";
import { projectName, projects, scope } from "../api/access";
import { get, VERDICTS } from "../api/client";
import { useGet, useLoad } from "../api/hooks";
import type { Named } from "../api/types";
import type { Place } from "../forms/common";
import { type Label, t } from "../i18n";
import { href } from "../route";
import { Actions, type Offered } from "./Actions";
import { List } from "./List";
import { Empty, Loaded } from "./notices";
import { Codes, type Fact, Facts, Link, PageHeader, Tabs, Time } from "./parts";
import type { Column } from "./Table";
import { grouped, type TabGroups } from "./tab-groups";
import { Filling, hasVerdicts, ServicePhase, Verdict } from "./Verdict";

type View<T> = (props: { item: T }) => ComponentChildren;

export interface Tab<T> {
  route: string;
  title: string;
  View: View<T>;
}

export interface Kind<T extends Named> extends Place {
  title: Label;
  /** One sentence on what the kind is for. */
  about: Label;
  /** `project`: the header's choice limits the list. */
  owner: "project" | "city";
  /** For kinds that share a list of the API. */
  keep?(item: T): boolean;
  phase?(item: T): string;
  columns(): Column<T>[];
  create?(): Offered | Offered[];
  actions?(item: T): Offered[];
  /** The top of the summary: address and protection. */
  essentials?(item: T): Fact[];
  /** The detail page's facts, beside those that all kinds have. */
  facts(item: T): Fact[];
  /** Above the tabs: what is wrong or in progress. */
  Notice?: View<T>;
  /** Above the facts: what explains a fault. */
  Lead?: View<T>;
  /** Below the facts. */
  Summary?: View<T>;
  tabs?(item: T): (Tab<T> | false)[];
  groups?: TabGroups;
}

export interface ScreenProps {
  /** The route after its first segment. */
  rest: string[];
  /** Links to the sibling screens. */
  siblings: ComponentChildren;
}

export interface Screen {
  route: string;
  title: Label;
  View: ComponentType<ScreenProps>;
}

export function screenOf<T extends Named>(kind: Kind<T>): Screen {
  const View = ({ rest: [id, tab], siblings }: ScreenProps) =>
    id ? <Detail key={id} kind={kind} id={id} tab={tab} /> : <List key={scope.get()} kind={kind} siblings={siblings} />;
  return { route: kind.route ?? kind.path, title: kind.title, View };
}

function commonFacts(item: Named): Fact[] {
  const pairs = (items: Record<string, string> = {}) => Object.entries(items).map((pair) => pair.join("="));
  const { display_name, description, metadata } = item.annotations ?? {};
  const [labels, items] = [pairs(item.labels), pairs(metadata)];
  const project = projects().find((it) => it.id === item.project?.id);
  return [
    !!item.project && [
      t("Project"),
      project ? <Link to="projects" item={{ id: project.id, name: projectName(project.id) }} /> : item.project.name,
    ],
    !!display_name && [t("Name in OpenStack"), display_name],
    !!description && [t("Description"), description],
    items.length > 0 && [t("Metadata"), <Codes of={items} />],
    labels.length > 0 && [t("Labels"), <Codes of={labels} />],
  ];
}

function Summary<T extends Named>({ kind, item }: { kind: Kind<T>; item: T }) {
  const essentials = kind.essentials?.(item) ?? [];
  return (
    <>
      {kind.Lead && <kind.Lead item={item} />}
      {essentials.some(Boolean) && (
        <div class="essentials">
          <Facts of={essentials} />
        </div>
      )}
      <div class="object-facts">
        <Facts of={[...kind.facts(item), ...commonFacts(item)]} />
      </div>
      {kind.Summary && <kind.Summary item={item} />}
      <p class="identity hint inline-list">
        {item.created_at && (
          <span>
            {t("Created")}: <Time time={item.created_at} />
          </span>
        )}
        <span>
          ID: <code>{item.id}</code>
        </span>
      </p>
    </>
  );
}

function Detail<T extends Named>({ kind, id, tab }: { kind: Kind<T>; id: string; tab?: string }) {
  const path = `/v1/${kind.path}/${encodeURIComponent(id)}`;
  const loading = useGet<T>(path);
  const verdict = useLoad(hasVerdicts(kind.path) && path, () => get<T>(path, VERDICTS)).data?.verdict;
  const parent = { title: t(kind.title), route: kind.route ?? kind.path };
  const item = useMemo(() => loading.data && { ...loading.data, verdict }, [loading.data, verdict]);
  if (loading.error?.problem.status === 404) {
    return (
      <>
        <PageHeader title={t("Not found")} parent={parent} />
        <Empty title={t("Not found")} text={t("It was deleted, or you have no role in its project.")} />
      </>
    );
  }
  if (!item) return <Loaded from={loading}>{() => null}</Loaded>;
  const tabs = (kind.tabs?.(item) ?? []).filter((it) => it !== false);
  const current = tabs.find((it) => it.route === tab);
  const upper = grouped(tabs, kind.groups);
  const open = upper.find((group) => current && group.tabs.includes(current));
  const linkTo = (it: Tab<T>) => ({
    title: it.title,
    href: href(parent.route, id, it.route),
    isCurrent: it === current,
  });
  const links = [
    { title: t("Summary"), href: href(parent.route, id), isCurrent: !current },
    ...upper.map((group) => ({
      title: group.title,
      href: href(parent.route, id, group.tabs[0]?.route ?? ""),
      isCurrent: group === open,
      contents: group.tabs.length > 1 ? group.tabs.map((it) => it.title).join(", ") : undefined,
    })),
  ];
  const badge = (
    <>
      <ServicePhase item={item} own={kind.phase?.(item)} />
      {item.protected && <span class="badge idle">{t("Protected")}</span>}
    </>
  );
  return (
    <>
      <PageHeader title={item.name} parent={parent} badge={badge}>
        <Actions of={kind.actions?.(item) ?? []} />
      </PageHeader>
      <Verdict item={item} own={kind.phase?.(item)} />
      <Filling id={item.id} />
      {kind.Notice && <kind.Notice item={item} />}
      <Tabs label={item.name} tabs={links} />
      {open && <Tabs label={`${item.name}: ${open.title}`} tabs={open.tabs.map(linkTo)} look="lower" />}
      {current ? <current.View key={current.route} item={item} /> : <Summary kind={kind} item={item} />}
    </>
  );
}
