// The list and the detail page of any kind of object. A new kind needs a `Kind` and a line in shell/sections.ts.
import type { ComponentChildren, ComponentType } from "preact";
import { useEffect, useState } from "preact/hooks";
import { projectName, projects, scope } from "../api/access";
import { url } from "../api/client";
import { scan, useGet, useLoad } from "../api/hooks";
import type { Named } from "../api/types";
import type { Place } from "../forms/common";
import { type Label, t } from "../i18n";
import { href } from "../route";
import { ActionButton, Actions, type Offered } from "./Actions";
import { Empty, Loaded } from "./notices";
import { Ago, Codes, type Fact, Facts, Link, PageHeader, Phase, Tabs, Time } from "./parts";
import { type Column, PAGE_ROWS, Pager, Table } from "./Table";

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
  /** Below the facts. */
  Summary?: View<T>;
  tabs?(item: T): (Tab<T> | false)[];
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

/** The API lists by id. A list up to this long is loaded whole, and sorted by name. */
const SORTED_MAX = 200;
const TYPING_MS = 200;

function useSettled(text: string): string {
  const [settled, setSettled] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(text), TYPING_MS);
    return () => clearTimeout(timer);
  }, [text]);
  return settled;
}

function List<T extends Named>({ kind, siblings }: { kind: Kind<T>; siblings: ComponentChildren }) {
  const [typed, setTyped] = useState("");
  const [page, setPage] = useState(0);
  const search = useSettled(typed.trim());
  const filter = /^[^=]+=[^=]+$/.test(search) ? { label: search } : { search };
  const path = url(`/v1/${kind.path}`, { ...filter, project: kind.owner === "project" ? scope.get() : "" });
  const count = Math.max((page + 1) * PAGE_ROWS, SORTED_MAX);
  const list = useLoad(`${path} ${count}`, async () => {
    const items = await scan<T>(path, count, (item) => kind.keep?.(item) ?? true);
    return items.length > SORTED_MAX
      ? items
      : items.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  });
  const isEmpty = list.data?.length === 0 && !search && !typed;
  const onSearch = (event: { currentTarget: HTMLInputElement }) => {
    setTyped(event.currentTarget.value);
    setPage(0);
  };
  const create = (
    <div class="actions">
      {[kind.create?.()].flat().map((it, at) => (
        <ActionButton key={at} action={it} look={at === 0 ? "primary" : undefined} />
      ))}
    </div>
  );
  return (
    <>
      <PageHeader title={t(kind.title)} about={!isEmpty && t(kind.about)}>
        {!isEmpty && create}
      </PageHeader>
      {siblings}
      {isEmpty ? (
        <Empty title={t("Nothing here yet")} text={t(kind.about)}>
          {create}
        </Empty>
      ) : (
        <div class="stack">
          <input
            type="search"
            class="search"
            aria-label={t("Search by name, or label=value")}
            placeholder={t("Search by name, or label=value")}
            value={typed}
            onInput={onSearch}
          />
          <Loaded from={list}>
            {(items) => (
              <Table
                label={t(kind.title)}
                rows={items.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS)}
                columns={columnsOf(kind)}
                empty={t("Nothing matches.")}
              />
            )}
          </Loaded>
          <Pager page={page} hasNext={(list.data?.length ?? 0) > (page + 1) * PAGE_ROWS} onPage={setPage} />
        </div>
      )}
    </>
  );
}

function columnsOf<T extends Named>(kind: Kind<T>): Column<T>[] {
  const { phase } = kind;
  const showsProject = kind.owner === "project" && !scope.get() && projects().length > 1;
  return [
    [
      t("Name"),
      (item) => (
        <a class="name" href={href(kind.route ?? kind.path, item.id)}>
          {item.name}
        </a>
      ),
    ],
    phase !== undefined && [t("Status"), (item) => <Phase of={phase(item)} />],
    ...kind.columns(),
    showsProject && [t("Project"), (item) => item.project?.name],
    kind.path !== "nodes" && [t("Created"), (item) => <Ago time={item.created_at} />],
  ];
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
    item.created_at !== undefined && [t("Created"), <Time time={item.created_at} />],
    ["ID", <Codes of={[item.id]} />],
  ];
}

function Detail<T extends Named>({ kind, id, tab }: { kind: Kind<T>; id: string; tab?: string }) {
  const loading = useGet<T>(`/v1/${kind.path}/${encodeURIComponent(id)}`);
  const parent = { title: t(kind.title), route: kind.route ?? kind.path };
  const item = loading.data;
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
  const links = [
    { title: t("Summary"), href: href(parent.route, id), isCurrent: !current },
    ...tabs.map((it) => ({ title: it.title, href: href(parent.route, id, it.route), isCurrent: it === current })),
  ];
  const badge = (
    <>
      {kind.phase && <Phase of={kind.phase(item)} />}
      {item.protected && <span class="badge idle">{t("Protected")}</span>}
    </>
  );
  return (
    <>
      <PageHeader title={item.name} parent={parent} badge={badge}>
        <Actions of={kind.actions?.(item) ?? []} />
      </PageHeader>
      {kind.Notice && <kind.Notice item={item} />}
      <Tabs label={item.name} tabs={links} />
      {current ? (
        <current.View key={current.route} item={item} />
      ) : (
        <Facts of={[...kind.facts(item), ...commonFacts(item)]} />
      )}
      {!current && kind.Summary && <kind.Summary item={item} />}
    </>
  );
}
