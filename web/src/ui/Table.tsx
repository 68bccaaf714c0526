// A table. On a phone each row becomes a card, with the column's title before each value.
import type { ComponentChildren } from "preact";
import { t } from "../i18n";
import { Nothing } from "./parts";

/** A column without a title holds the row's buttons. A list can be sorted by a column that has a `key`. */
export type Column<T> =
  [title: string, cell: (row: T) => ComponentChildren, key?: (row: T) => string | number | null | undefined] | false;

interface Props<T> {
  label: string;
  rows: T[];
  columns: Column<T>[];
  empty?: string;
  /** The caller sorts, because `rows` is only one page. */
  sorting?: { order?: Order; onOrder(order: Order): void };
  selection?: { has(row: T): boolean; toggle(rows: T[]): void; nameOf(row: T): string };
}

export interface Order {
  title: string;
  direction: "ascending" | "descending";
}

const collator = new Intl.Collator("en", { numeric: true });

export function sorted<T>(rows: T[], columns: Column<T>[], order: Order | undefined): T[] {
  const keyOf = columns.filter((it) => it !== false).find(([title]) => title === order?.title)?.[2];
  if (!keyOf) return rows;
  const sign = order?.direction === "descending" ? -1 : 1;
  const compare = (a: string | number, b: string | number) =>
    typeof a === "number" && typeof b === "number" ? a - b : collator.compare(String(a), String(b));
  return rows
    .map((row) => ({ row, key: keyOf(row) ?? "" }))
    .sort((a, b) => sign * compare(a.key, b.key))
    .map((it) => it.row);
}

function Heading({ title, sorting }: { title: string; sorting: Props<never>["sorting"] }) {
  if (!sorting) return <th scope="col">{title || <span class="unseen">{t("Actions")}</span>}</th>;
  const current = sorting.order?.title === title ? sorting.order.direction : undefined;
  const direction = current === "ascending" ? "descending" : "ascending";
  return (
    <th scope="col" aria-sort={current}>
      <button type="button" onClick={() => sorting.onOrder({ title, direction })}>
        {title}
      </button>
    </th>
  );
}

export function Table<T>({ label, rows, columns, empty, sorting, selection }: Props<T>) {
  if (rows.length === 0) return <p class="card muted">{empty ?? t("None")}</p>;
  const shown = columns.filter((column) => column !== false);
  return (
    <div class="table">
      <table aria-label={label}>
        <thead>
          <tr>
            {selection && (
              <th scope="col" class="select">
                <label>
                  <span class="unseen">{t("Select this page")}</span>
                  <input
                    type="checkbox"
                    checked={rows.every(selection.has)}
                    indeterminate={rows.some(selection.has) && !rows.every(selection.has)}
                    onChange={() => selection.toggle(rows)}
                  />
                </label>
              </th>
            )}
            {shown.map(([title, , key]) => (
              <Heading key={title} title={title} sorting={key && sorting} />
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row, at) => (
            <tr key={(row as { id?: string }).id ?? at}>
              {selection && (
                <td class="select">
                  <input
                    type="checkbox"
                    aria-label={t("Select {name}", { name: selection.nameOf(row) })}
                    checked={selection.has(row)}
                    onChange={() => selection.toggle([row])}
                  />
                </td>
              )}
              {shown.map(([title, cell]) => (
                <td key={title} data-title={title || undefined} class={title ? undefined : "row-actions"}>
                  <div>{cell(row) ?? (title && <Nothing />)}</div>
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

export const PAGE_ROWS = 50;

export function Pager({ page, hasNext, onPage }: { page: number; hasNext: boolean; onPage(page: number): void }) {
  if (page === 0 && !hasNext) return null;
  return (
    <nav class="pager" aria-label={t("Pages")}>
      <span class="muted" role="status">
        {t("Page {number}", { number: page + 1 })}
      </span>
      <button type="button" aria-disabled={page === 0} onClick={() => page > 0 && onPage(page - 1)}>
        {t("Previous")}
      </button>
      <button type="button" aria-disabled={!hasNext} onClick={() => hasNext && onPage(page + 1)}>
        {t("Next")}
      </button>
    </nav>
  );
}
