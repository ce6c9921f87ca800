// A sortable table. Long tables are virtualized: only the visible rows are rendered.

import { html, useEffect, useMemo, useRef, useState } from "./library.js";

const VIRTUALIZE_ABOVE = 200;
/** The rendered window moves by this many rows at a time. A larger step would not fit into one frame. */
const STEP_ROWS = 6;
/** The number of extra rows rendered above and below the visible ones. */
const OVERSCAN_ROWS = 8;

const collator = new Intl.Collator("en", { numeric: true });
const compare = (a, b) => (typeof a === "number" ? a - b : collator.compare(a, b));

/**
 * Each column has a `title`, a `cell` function, and optionally a CSS class `kind`, a `value` to sort by
 * and a `sortKey` (default: the lowercase title). `sort` is a sort key, prefixed with "-" for descending
 * order. With `whole`, all rows are rendered, so they may differ in height. `kind` is the table's CSS
 * class.
 */
export function Table({ label, kind, columns, rows, sort, onSort, whole = false }) {
  const [step, setStep] = useState(0);
  const [{ height, rowPx }, setSize] = useState({ height: innerHeight, rowPx: 40 });
  const list = useRef(null);
  const sorted = useMemo(() => {
    const value = columns.find((column) => sortKeyOf(column) === sort.replace(/^-/, ""))?.value;
    const direction = sort.startsWith("-") ? -1 : 1;
    return value ? rows.toSorted((a, b) => direction * compare(value(a), value(b))) : rows;
  }, [rows, sort]);
  const long = !whole && rows.length > VIRTUALIZE_ABOVE;
  useEffect(() => {
    if (!long) return;
    const resized = new ResizeObserver(([{ contentRect, target }]) =>
      setSize({ height: contentRect.height, rowPx: parseFloat(getComputedStyle(target).getPropertyValue("--row")) || rowPx }),
    );
    resized.observe(list.current);
    return () => resized.disconnect();
  }, [long, columns.length]);
  const changeSort = (by) => {
    list.current.scrollTop = 0;
    onSort(by);
  };
  const drawn = long ? Math.ceil(height / rowPx) + STEP_ROWS + 2 * OVERSCAN_ROWS : rows.length;
  const first = Math.max(0, Math.min(step * STEP_ROWS - OVERSCAN_ROWS, rows.length - drawn));
  const after = Math.max(0, rows.length - first - drawn);
  return html`<div
    class=${long ? "scrolled long" : "scrolled"}
    ref=${list}
    tabindex="0"
    role="region"
    aria-label=${label}
    onScroll=${({ target }) => setStep(Math.floor(target.scrollTop / rowPx / STEP_ROWS))}
  >
    <table class=${kind} aria-rowcount=${rows.length + 1}>
      <thead>
        <tr aria-rowindex="1">
          ${columns.map((column) => html`<${HeaderCell} column=${column} sort=${sort} onSort=${changeSort} />`)}
        </tr>
      </thead>
      <tbody>
        <${Spacer} key="/before" height=${first * rowPx} />
        ${sorted
          .slice(first, first + drawn)
          .map(
            (row, at) =>
              html`<${Row} key=${row.id || first + at} columns=${columns} row=${row} at=${first + at} />`,
          )}
        <${Spacer} key="/after" height=${after * rowPx} />
      </tbody>
    </table>
  </div>`;
}

/** Sort keys appear in URLs, so they must stay the same when a title changes. */
const sortKeyOf = (column) => column.sortKey ?? column.title.toLowerCase();

/** Memoized, so that a row that stays visible during scrolling is not rendered again. */
const Row = ({ columns, row, at }) =>
  useMemo(
    () => html`<tr aria-rowindex=${at + 2}>
      ${columns.map(({ kind, cell }) => html`<td class=${kind}>${cell(row)}</td>`)}
    </tr>`,
    [columns, row, at],
  );

const Spacer = ({ height }) => height > 0 && html`<tr aria-hidden="true" style=${{ height: `${height}px` }} />`;

function HeaderCell({ column, sort, onSort }) {
  const { title, kind, value } = column;
  if (!value) return html`<th class=${kind}><span class="unseen">${title}</span></th>`;
  const own = sortKeyOf(column);
  const direction = { [own]: "ascending", [`-${own}`]: "descending" }[sort];
  return html`<th class=${kind} aria-sort=${direction}>
    <button onClick=${() => onSort(sort === own ? `-${own}` : own)}>${title}</button>
  </th>`;
}
