// A table that is sorted by any column. Of a long one only the rows in view are drawn.

import { html, useEffect, useMemo, useRef, useState } from "./library.js";

const ALL_DRAWN = 200;
/** The height of a row in a long table, as in style.css. */
const ROW_PX = 40;
/** The drawn rows change in steps of so many: the work of a greater step does not fit into a frame. */
const STEP = 6;
/** So many rows are drawn above and below those in view. */
const MARGIN = 8;

const collator = new Intl.Collator("en", { numeric: true });
const compare = (a, b) => (typeof a === "number" ? a - b : collator.compare(a, b));

/**
 * A column has a `title` and a `cell`, maybe a `kind` (its class) and a `value` to sort by. `sort` is a
 * title in lower case, with a minus before it for the other way round. A `whole` table has all
 * rows drawn, so they may differ in height. The `kind` of the table is its class.
 */
export function Table({ label, kind, columns, rows, sort, onSort, whole = false }) {
  const [step, setStep] = useState(0);
  const [height, setHeight] = useState(innerHeight);
  const list = useRef(null);
  const sorted = useMemo(() => {
    const value = columns.find((column) => name(column) === sort.replace(/^-/, ""))?.value;
    const way = sort.startsWith("-") ? -1 : 1;
    return value ? rows.toSorted((a, b) => way * compare(value(a), value(b))) : rows;
  }, [rows, sort]);
  const long = !whole && rows.length > ALL_DRAWN;
  useEffect(() => {
    if (!long) return;
    const resized = new ResizeObserver(([{ contentRect }]) => setHeight(contentRect.height));
    resized.observe(list.current);
    return () => resized.disconnect();
  }, [long]);
  const sortAnew = (by) => {
    list.current.scrollTop = 0;
    onSort(by);
  };
  const drawn = long ? Math.ceil(height / ROW_PX) + STEP + 2 * MARGIN : rows.length;
  const first = Math.max(0, Math.min(step * STEP - MARGIN, rows.length - drawn));
  const after = Math.max(0, rows.length - first - drawn);
  return html`<div
    class=${long ? "scrolled long" : "scrolled"}
    ref=${list}
    tabindex="0"
    role="region"
    aria-label=${label}
    onScroll=${({ target }) => setStep(Math.floor(target.scrollTop / ROW_PX / STEP))}
  >
    <table class=${kind} aria-rowcount=${rows.length + 1}>
      <thead>
        <tr aria-rowindex="1">
          ${columns.map((column) => html`<${Head} column=${column} sort=${sort} onSort=${sortAnew} />`)}
        </tr>
      </thead>
      <tbody>
        <${Gap} key="/before" rows=${first} />
        ${sorted
          .slice(first, first + drawn)
          .map(
            (row, at) =>
              html`<${Row} key=${row.id || first + at} columns=${columns} row=${row} at=${first + at} />`,
          )}
        <${Gap} key="/after" rows=${after} />
      </tbody>
    </table>
  </div>`;
}

const name = (column) => column.title.toLowerCase();

/** A row that stays in view while the table scrolls is not drawn anew. */
const Row = ({ columns, row, at }) =>
  useMemo(
    () => html`<tr aria-rowindex=${at + 2}>
      ${columns.map(({ kind, cell }) => html`<td class=${kind}>${cell(row)}</td>`)}
    </tr>`,
    [columns, row, at],
  );

const Gap = ({ rows }) =>
  rows > 0 && html`<tr aria-hidden="true" style=${{ height: `${rows * ROW_PX}px` }} />`;

function Head({ column, sort, onSort }) {
  const { title, kind, value } = column;
  if (!value) return html`<th class=${kind}><span class="unseen">${title}</span></th>`;
  const own = name(column);
  const way = { [own]: "ascending", [`-${own}`]: "descending" }[sort];
  return html`<th class=${kind} aria-sort=${way}>
    <button onClick=${() => onSort(sort === own ? `-${own}` : own)}>${title}</button>
  </th>`;
}
