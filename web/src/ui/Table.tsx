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
}

export function Table<T>({ label, rows, columns, empty }: Props<T>) {
  if (rows.length === 0) return <p class="card muted">{empty ?? t("None")}</p>;
  const shown = columns.filter((column) => column !== false);
  return (
    <div class="table">
      <table aria-label={label}>
        <thead>
          <tr>
            {shown.map(([title]) => (
              <th key={title} scope="col">
                {title || <span class="unseen">{t("Actions")}</span>}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row, at) => (
            <tr key={(row as { id?: string }).id ?? at}>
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
