// A sortable table. It renders one page of rows, so that it stays fast with 100,000 of them.

import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { count } from "../lib/format";
import { parameter } from "../lib/router";
import type { Int } from "../lib/types";
import { Empty } from "./basics";

export interface Column<T> {
  title: string;
  cell: (row: T) => ComponentChildren;
  /** Rows without a value come last. */
  sort?: (row: T) => string | number | null | undefined;
  kind?: "number" | "actions" | "wide" | "short";
}

/** A right-aligned, sortable column. Without a format, it shows an exact integer. */
interface AmountColumn<T> {
  title: string;
  amount: (row: T) => Int | bigint | null | undefined;
  format?: (amount: number | undefined) => string;
}

function toColumn<T>(column: Column<T> | AmountColumn<T>): Column<T> {
  if (!("amount" in column)) return column;
  const { title, amount, format } = column;
  const sort = (row: T): number | undefined => (amount(row) == null ? undefined : Number(amount(row)));
  return { title, kind: "number", sort, cell: (row) => (format ? format(sort(row)) : count(amount(row))) };
}

interface Props<T> {
  label: string;
  rows: T[];
  columns: (Column<T> | AmountColumn<T> | false)[];
  rowKey: (row: T) => string | number;
  /** Shown if there are no rows and no search. */
  empty: ComponentChildren;
  /** The title of the column that is sorted at first. */
  sortBy?: string;
  /** Reports the keys of the rows on the page. */
  onPage?: (keys: string[]) => void;
  pageSize?: number;
}

const collator = new Intl.Collator("en", { numeric: true });

function sorted<T>(rows: T[], column: Column<T> | undefined, isDescending: boolean): T[] {
  const value = column?.sort;
  if (!value) return rows;
  const keyed = rows.map((row) => ({ row, key: value(row) }));
  keyed.sort(({ key: one }, { key: other }) => {
    if (one == null || other == null) return Number(one == null) - Number(other == null);
    const order = typeof one === "number" ? one - Number(other) : collator.compare(one, String(other));
    return isDescending ? -order : order;
  });
  return keyed.map((it) => it.row);
}

export function Table<T>({
  label,
  rows,
  rowKey,
  empty,
  sortBy,
  onPage,
  pageSize = 50,
  ...props
}: Props<T>): ComponentChildren {
  const columns = props.columns.filter((it) => it !== false).map(toColumn);
  const [order, setOrder] = useState({ title: sortBy, isReversed: false });
  const [position, setPosition] = useState({ page: 0, search: "" });
  const [column, search] = [columns.find((it) => it.title === order.title), parameter("q")];
  // Amounts are sorted with the largest first.
  const isDescending = (column?.kind === "number") !== order.isReversed;
  const last = Math.max(Math.ceil(rows.length / pageSize) - 1, 0);
  const page = position.search === search ? Math.min(position.page, last) : 0;
  const shown = sorted(rows, column, isDescending).slice(page * pageSize, (page + 1) * pageSize);
  const keys = JSON.stringify(shown.map((row) => String(rowKey(row))));
  useEffect(() => onPage?.(JSON.parse(keys)), [keys, onPage]);
  if (rows.length === 0)
    return search ? <Empty title="Nothing matches the search">Change it, or clear it.</Empty> : empty;
  const sortByColumn = (title: string): void => {
    setOrder({ title, isReversed: title === order.title && !order.isReversed });
    setPosition({ page: 0, search });
  };
  return (
    <div class="table">
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a keyboard must be able to scroll a wide table */}
      <section class="scroll" aria-label={`${label} table`} tabIndex={0}>
        <table aria-label={label}>
          <thead>
            <tr>
              {columns.map((it) => (
                <th
                  key={it.title}
                  scope="col"
                  class={it.kind}
                  aria-sort={it === column ? (isDescending ? "descending" : "ascending") : undefined}
                >
                  {it.sort ? (
                    <button type="button" onClick={() => sortByColumn(it.title)}>
                      {it.title}
                    </button>
                  ) : (
                    <span>{it.title}</span>
                  )}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {shown.map((row) => (
              <tr key={rowKey(row)}>
                {columns.map((it) => (
                  <td key={it.title} class={it.kind}>
                    {it.cell(row)}
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </section>
      {last > 0 && (
        <div class="table-footer">
          <span class="muted">
            {count(page * pageSize + 1)}–{count(page * pageSize + shown.length)} of {count(rows.length)}
          </span>
          <button
            type="button"
            class="small"
            disabled={page === 0}
            onClick={() => setPosition({ page: page - 1, search })}
          >
            Previous
          </button>
          <button
            type="button"
            class="small"
            disabled={page === last}
            onClick={() => setPosition({ page: page + 1, search })}
          >
            Next
          </button>
        </div>
      )}
    </div>
  );
}
