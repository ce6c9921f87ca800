// A chart of one feature's licensed seats, peak demand and needed seats, by day or month. It uses SVG
// with percentage coordinates instead of a canvas, so that it also scales and prints well.

import { capitalize, formatDate, formatNumber } from "./format.js";
import { html } from "./library.js";
import { seatNoun } from "./usage-text.js";

const MAX_TICKS = 5;
/**
 * With more bars than this, value labels do not fit. On phones and for large values the limit is
 * `FEW_BARS`.
 */
const MAX_LABELED_BARS = 36;
const FEW_BARS = 13;

const dateOf = (step, form) =>
  new Date(step).toLocaleDateString("en-GB", { timeZone: "UTC", ...form });
const compact = new Intl.NumberFormat("en", { notation: "compact" }).format;
const percent = (part) => `${(100 * part).toFixed(2)}%`;

export function Chart({ use, steps }) {
  const byMonth = use.enough_steps.length > 0;
  const rows = steps.map((step, at) => ({
    name: byMonth ? dateOf(step, { month: "long", year: "numeric" }) : formatDate(step),
    label: byMonth ? monthLabel(steps, at) : dayLabel(steps, at),
    paid: use.licensed_steps[at],
    wanted: use.wanted_steps[at],
    enough: use.enough_steps[at],
    seats: (byMonth ? use.enough_steps : use.wanted_steps)[at],
  }));
  const marks = axisTicks(Math.max(1, ...rows.flatMap((row) => [row.paid, row.wanted])));
  const y = (seats) => 1 - seats / marks.at(-1);
  const large = marks.at(-1) > 1000;
  const numbered = rows.length <= (large ? FEW_BARS : MAX_LABELED_BARS);
  const bars = byMonth ? "Needed for 99% of requests" : "Peak demand";
  const lacks = rows.some((row) => row.paid !== null && row.seats > row.paid);
  const about = `${use.feature}, by ${byMonth ? "month" : "day"}: ${bars}, and licensed ${seatNoun(use)}s`;
  return html`<figure class=${rows.length > FEW_BARS || large ? "use-chart many" : "use-chart"}>
      <svg role="img" aria-label=${about}>
        ${marks.map(
          (seats) => html`<${HorizontalLine} kind="mark" y=${y(seats)} />
            <text class="scale" x="-8" y=${percent(y(seats))} dy="4">${compact(seats)}</text>`,
        )}
        ${!byMonth && html`<${HorizontalLine} kind="enough" y=${y(use.enough)} />`}
        ${rows.map((row, at) => html`<${Bar} row=${row} at=${at} of=${rows.length} y=${y} numbered=${numbered} />`)}
      </svg>
      <figcaption>
        <span class="seats">${bars}</span>
        ${lacks && html`<span class="lack">Above the licensed ${seatNoun(use)}s</span>`}
        ${rows.some((row) => row.paid !== null) && html`<span class="paid">Licensed</span>`}
        ${
          byMonth
            ? html`<span class="wanted">Peak demand</span>`
            : html`<span class="enough">Needed for 99% of requests</span>`
        }
      </figcaption>
    </figure>
    <${DataTable} rows=${rows} step=${byMonth ? "month" : "day"} />`;
}

function HorizontalLine({ kind, y, from = 0, to = 1 }) {
  const at = percent(y);
  return html`<line class=${kind} x1=${percent(from)} x2=${percent(to)} y1=${at} y2=${at} />`;
}

function Bar({ row, at, of, y, numbered }) {
  const { name, label, paid, wanted, enough, seats } = row;
  const x = (part) => (at + part) / of;
  const middle = percent(x(0.5));
  const served = Math.min(seats, paid ?? seats);
  const high = y(seats) < 0.9; // Tall enough for the label to fit inside.
  const part = (kind, low, top) =>
    low < top &&
    html`<rect
      class=${kind}
      x=${percent(x(0.14))}
      width=${percent(0.72 / of)}
      y=${percent(y(top))}
      height=${percent(y(low) - y(top))}
    />`;
  const values = Object.entries({ licensed: paid, "at peak demand": wanted, needed: enough })
    .filter(([, number]) => Number.isInteger(number))
    .map(([word, number]) => `${formatNumber(number)} ${word}`);
  return html`<g>
    <title>${name}: ${values.join(", ")}</title>
    ${part("seats", 0, served)}${part("lack", served, seats)}
    ${paid !== null && html`<${HorizontalLine} kind="paid" y=${y(paid)} from=${x(0)} to=${x(1)} />`}
    ${enough >= 0 && wanted > 0 && html`<circle class="wanted" cx=${middle} cy=${percent(y(wanted))} r="3" />`}
    ${
      seats > 0 &&
      numbered &&
      html`<text class=${high ? "count within" : "count"} x=${middle} y=${percent(y(high ? 0 : seats))} dy="-7">
        ${formatNumber(seats)}
      </text>`
    }
    ${label.map((text, line) => html`<text x=${middle} y="100%" dy=${17 + 14 * line}>${text}</text>`)}
  </g>`;
}

/** The chart's data as a table, for screen readers and for exact values. */
const DataTable = ({ rows, step }) =>
  html`<details>
    <summary>Data by ${step}</summary>
    <table>
      <thead>
        <tr>
          <th>${capitalize(step)}</th>
          <th class="number">Licensed</th>
          <th class="number">Peak demand</th>
          ${step === "month" && html`<th class="number">Needed</th>`}
        </tr>
      </thead>
      <tbody>
        ${rows.map(
          ({ name, paid, wanted, enough }) => html`<tr>
            <td>${name}</td>
            <td class="number">${paid === null ? "unknown" : formatNumber(paid)}</td>
            <td class="number">${formatNumber(wanted)}</td>
            ${step === "month" && html`<td class="number">${formatNumber(enough)}</td>`}
          </tr>`,
        )}
      </tbody>
    </table>
  </details>`;

/** Axis ticks from 0 to at least `most`, spaced 1, 2, 5, 10, 20 … seats apart. */
function axisTicks(most) {
  let unit = 1;
  while (unit * MAX_TICKS < most) unit *= String(unit)[0] === "2" ? 2.5 : 2;
  return Array.from({ length: Math.ceil(most / unit) + 1 }, (_, at) => at * unit);
}

/** The label lines below a month. Over several years, only January is labeled. */
function monthLabel(steps, at) {
  const [year, month] = steps[at].split("-");
  if (steps.length > FEW_BARS) return month === "01" ? [year] : [];
  const name = dateOf(steps[at], { month: "short" }).slice(0, 3);
  return at === 0 || month === "01" ? [name, year] : [name];
}

/** The label lines below a day. Over more than eight days, only Mondays are labeled. */
function dayLabel(steps, at) {
  if (steps.length <= 8) return [dateOf(steps[at], { weekday: "short" }), dateOf(steps[at], { day: "numeric" })];
  if (new Date(steps[at]).getUTCDay() !== 1) return [];
  return dateOf(steps[at], { day: "numeric", month: "short" }).split(" ");
}
