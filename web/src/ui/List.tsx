// The list of a kind: search, order, selection, and the actions of its rows.
import type { ComponentChildren } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { projectLabel, projects, scope } from "../api/access";
import { url, VERDICTS } from "../api/client";
import { LIMIT_MAX, scan, useLoad, useSettled } from "../api/hooks";
import type { Named } from "../api/types";
import { bulkActions, isBulk } from "../forms/bulk";
import { openForm } from "../forms/model";
import { t } from "../i18n";
import { phase as phaseOf } from "../i18n/words";
import { href } from "../route";
import { ActionButton, RowMenu } from "./Actions";
import type { Kind } from "./kind";
import { Empty, Loaded } from "./notices";
import { Ago, PageHeader } from "./parts";
import { type Column, type Order, PAGE_ROWS, Pager, sorted, Table } from "./Table";
import { hasVerdicts, ServicePhase, shownPhase } from "./Verdict";

/** The API lists by id. A longer list than this is loaded completely only when the user sorts it or selects all of it. */
const EAGER_MAX = 200;
/** A list of several API pages is reloaded at this interval, and after a form. */
const LONG_RELOAD_MS = 30_000;

/** Loads more than `count` objects, or all. The previous rows stay while more are loaded. */
function useObjects<T extends Named>(kind: Kind<T>, path: string | false, count: number, headers?: typeof VERDICTS) {
  const last = useRef<{ path: string | false; count: number; items: T[] } | undefined>(undefined);
  const freshUntil = useRef(0);
  useEffect(
    () =>
      openForm.subscribe(() => {
        freshUntil.current = 0;
      }),
    [],
  );
  const { data, error } = useLoad(path && `${path} ${count}`, async () => {
    if (last.current?.path === path && last.current.count === count && Date.now() < freshUntil.current)
      return last.current;
    const items = await scan<T>(String(path), count, (item) => kind.keep?.(item) ?? true, headers);
    freshUntil.current = items.length > LIMIT_MAX ? Date.now() + LONG_RELOAD_MS : 0;
    return { path, count, items };
  });
  if (data || error || last.current?.path !== path) last.current = data;
  const known = last.current;
  return {
    data: known?.items,
    error,
    isBusy: !data && !error,
    isComplete: !!known && known.items.length <= known.count,
  };
}

/** The rows appear at once, and get their verdicts when the probes have answered. */
function useRows<T extends Named>(kind: Kind<T>, path: string, count: number) {
  const list = useObjects(kind, path, count);
  const probed = useObjects(kind, hasVerdicts(kind.path) && path, count, VERDICTS).data;
  const data = useMemo(() => {
    const verdicts = new Map(probed?.map((it) => [it.id, it.verdict]));
    return list.data?.map((it): T => ({ ...it, verdict: verdicts.get(it.id) }));
  }, [list.data, probed]);
  return { ...list, data };
}

export function List<T extends Named>({ kind, siblings }: { kind: Kind<T>; siblings: ComponentChildren }) {
  const [typed, setTyped] = useState("");
  const [page, setPage] = useState(0);
  const [order, setOrder] = useState<Order>();
  const search = useSettled(typed.trim());
  const filter = /^[^=]+=[^=]+$/.test(search) ? { label: search } : { search };
  const path = url(`/v1/${kind.path}`, { ...filter, project: kind.owner === "project" ? scope.get() : "" });
  const list = useRows(kind, path, order ? Number.POSITIVE_INFINITY : Math.max((page + 1) * PAGE_ROWS, EAGER_MAX));
  const isEmpty = list.data?.length === 0 && !search && !typed;
  const onSearch = (event: { currentTarget: HTMLInputElement }) => {
    setTyped(event.currentTarget.value);
    setPage(0);
  };
  const onOrder = (next: Order) => {
    setOrder(next);
    setPage(0);
  };
  const create = (
    <div class="actions">
      {[kind.create?.()].flat().map((it, at) => (
        <ActionButton key={at} action={it} look={at === 0 ? "primary" : undefined} />
      ))}
    </div>
  );
  const props = { kind, page, order, onOrder, onPage: setPage, isComplete: list.isComplete };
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
        <div class="stack list" aria-busy={list.isBusy}>
          <div class="toolbar">
            <input
              type="search"
              class="search"
              aria-label={t("Search by name, or label=value")}
              placeholder={t("Search by name, or label=value")}
              value={typed}
              onInput={onSearch}
            />
            <span class="muted">
              {list.isBusy ? t("Loading…") : list.isComplete && t("Total: {count}", { count: list.data?.length ?? 0 })}
            </span>
          </div>
          <Loaded from={list}>{(items) => <Rows key={path} items={items} {...props} />}</Loaded>
        </div>
      )}
    </>
  );
}

interface RowsProps<T extends Named> {
  kind: Kind<T>;
  items: T[];
  isComplete: boolean;
  page: number;
  order?: Order;
  onPage(page: number): void;
  onOrder(order: Order): void;
}

function Rows<T extends Named>({ kind, items, isComplete, onPage, onOrder, ...wanted }: RowsProps<T>) {
  const byName: Order = useMemo(() => ({ title: t("Name"), direction: "ascending" }), []);
  const order = isComplete ? (wanted.order ?? (items.length > EAGER_MAX ? undefined : byName)) : undefined;
  const all = useMemo(() => sorted(items, columnsOf(kind), order), [items, kind, order]);
  const page = Math.max(0, Math.min(wanted.page, Math.ceil(all.length / PAGE_ROWS) - 1));
  const rows = all.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS);
  // "all" lasts until the list is complete, so that an object created later is not selected.
  const [ids, setIds] = useState<Set<string> | "all">(new Set());
  useEffect(() => {
    if (ids === "all" && isComplete) setIds(new Set(items.map((it) => it.id)));
  });
  const has = (item: T) => ids !== "all" && ids.has(item.id);
  const selected = all.filter(has);
  const toggle = (some: T[]) => {
    const next = some.every(has) ? selected.filter((it) => !some.includes(it)) : [...selected, ...some];
    setIds(new Set(next.map((it) => it.id)));
  };
  const selectAll = () => {
    setIds("all");
    onOrder(wanted.order ?? byName);
  };
  const actionsOf = (item: T) => kind.actions?.(item) ?? [];
  const offered = rows.flatMap(actionsOf);
  // Servers are restarted one at a time.
  const isSelectable = kind.path !== "nodes" && offered.some(isBulk);
  return (
    <>
      <Table
        label={t(kind.title)}
        rows={rows}
        columns={[
          ...columnsOf(kind),
          offered.some(Boolean) && ["", (it) => <RowMenu name={it.name} of={actionsOf(it)} />],
        ]}
        empty={t("Nothing matches.")}
        sorting={{ order, onOrder }}
        selection={isSelectable ? { has, toggle, nameOf: (it) => it.name } : undefined}
      />
      <Pager page={page} hasNext={all.length > (page + 1) * PAGE_ROWS} onPage={onPage} />
      {selected.length > 0 && (
        <div class="selection actions">
          <strong role="status">{t("Selected: {count}", { count: selected.length })}</strong>
          {selected.length < all.length && (
            <button type="button" class="small quiet" onClick={selectAll}>
              {t("Select all")}
            </button>
          )}
          <button type="button" class="small quiet clear" onClick={() => setIds(new Set())}>
            {t("Select none")}
          </button>
          {bulkActions(selected, actionsOf).map((it) => (
            <ActionButton key={it.label} action={it} look="small" />
          ))}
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
      (it) => (
        <a class="name" href={href(kind.route ?? kind.path, it.id)}>
          {it.name}
        </a>
      ),
      (it) => it.name,
    ],
    (phase !== undefined || hasVerdicts(kind.path)) && [
      t("Status"),
      (it) => <ServicePhase item={it} own={phase?.(it)} />,
      (it) => phaseOf(shownPhase(it, phase?.(it)) ?? "").text,
    ],
    ...kind.columns(),
    showsProject && [t("Project"), (it) => projectLabel(it.project), (it) => projectLabel(it.project)],
    kind.path !== "nodes" && [
      t("Created"),
      (it) => <Ago time={it.created_at} />,
      (it) => Date.parse(it.created_at ?? ""),
    ],
  ];
}
