// The seats of one feature by day or by month: paid for, wanted and enough.
// It is SVG in percents, not a canvas: so it takes the size, colours and sharpness of paper, too.

import { html } from "./library.js";
import { day, figure, sentence } from "./words.js";

const MARKS = 5;
/** More bars than these are too narrow for numbers; on a phone, and for thousands, more than `FEW`. */
const NUMBERED = 36;
const FEW = 13;

const dateOf = (step, form) =>
  new Date(step).toLocaleDateString("en-GB", { timeZone: "UTC", ...form });
const compact = new Intl.NumberFormat("en", { notation: "compact" }).format;
const percent = (part) => `${(100 * part).toFixed(2)}%`;

export function Chart({ use, steps }) {
  const byMonth = use.enough_steps.length > 0;
  const rows = steps.map((step, at) => ({
    name: byMonth ? dateOf(step, { month: "long", year: "numeric" }) : day(step),
    label: byMonth ? monthLabel(steps, at) : dayLabel(steps, at),
    paid: use.licensed_steps[at],
    wanted: use.wanted_steps[at],
    enough: use.enough_steps[at],
    seats: (byMonth ? use.enough_steps : use.wanted_steps)[at],
  }));
  const marks = scale(Math.max(1, ...rows.flatMap((row) => [row.paid, row.wanted])));
  const y = (seats) => 1 - seats / marks.at(-1);
  const large = marks.at(-1) > 1000;
  const numbered = rows.length <= (large ? FEW : NUMBERED);
  const bars = byMonth ? "Enough for 99 % of the requests" : "Most seats wanted at one time";
  const lacks = rows.some((row) => row.paid !== null && row.seats > row.paid);
  const about = `${use.feature}, by ${byMonth ? "month" : "day"}: ${bars}, and seats paid for`;
  return html`<figure class=${rows.length > FEW || large ? "use-chart many" : "use-chart"}>
      <svg role="img" aria-label=${about}>
        ${marks.map(
          (seats) => html`<${Level} kind="mark" y=${y(seats)} />
            <text class="scale" x="-8" y=${percent(y(seats))} dy="4">${compact(seats)}</text>`,
        )}
        ${!byMonth && html`<${Level} kind="enough" y=${y(use.enough)} />`}
        ${rows.map((row, at) => html`<${Bar} row=${row} at=${at} of=${rows.length} y=${y} numbered=${numbered} />`)}
      </svg>
      <figcaption>
        <span class="seats">${bars}</span>
        ${lacks && html`<span class="lack">More than were paid for</span>`}
        ${rows.some((row) => row.paid !== null) && html`<span class="paid">Paid for</span>`}
        ${
          byMonth
            ? html`<span class="wanted">Most seats wanted at one time</span>`
            : html`<span class="enough">Enough for 99 % of the requests</span>`
        }
      </figcaption>
    </figure>
    <${Figures} rows=${rows} step=${byMonth ? "month" : "day"} />`;
}

function Level({ kind, y, from = 0, to = 1 }) {
  const at = percent(y);
  return html`<line class=${kind} x1=${percent(from)} x2=${percent(to)} y1=${at} y2=${at} />`;
}

function Bar({ row, at, of, y, numbered }) {
  const { name, label, paid, wanted, enough, seats } = row;
  const x = (part) => (at + part) / of;
  const middle = percent(x(0.5));
  const served = Math.min(seats, paid ?? seats);
  const high = y(seats) < 0.9; // Then the number has room in the bar.
  const part = (kind, low, top) =>
    low < top &&
    html`<rect
      class=${kind}
      x=${percent(x(0.14))}
      width=${percent(0.72 / of)}
      y=${percent(y(top))}
      height=${percent(y(low) - y(top))}
    />`;
  const told = Object.entries({ "paid for": paid, wanted, enough })
    .filter(([, number]) => Number.isInteger(number))
    .map(([word, number]) => `${figure(number)} ${word}`);
  return html`<g>
    <title>${name}: ${told.join(", ")}</title>
    ${part("seats", 0, served)}${part("lack", served, seats)}
    ${paid !== null && html`<${Level} kind="paid" y=${y(paid)} from=${x(0)} to=${x(1)} />`}
    ${enough >= 0 && wanted > 0 && html`<circle class="wanted" cx=${middle} cy=${percent(y(wanted))} r="3" />`}
    ${
      seats > 0 &&
      numbered &&
      html`<text class=${high ? "count within" : "count"} x=${middle} y=${percent(y(high ? 0 : seats))} dy="-7">
        ${figure(seats)}
      </text>`
    }
    ${label.map((text, line) => html`<text x=${middle} y="100%" dy=${17 + 14 * line}>${text}</text>`)}
  </g>`;
}

/** The same as a table, for screen readers and for exact numbers. */
const Figures = ({ rows, step }) =>
  html`<details>
    <summary>The figures of each ${step}</summary>
    <table>
      <thead>
        <tr>
          <th>${sentence(step)}</th>
          <th class="number">Paid for</th>
          <th class="number">Wanted</th>
          ${step === "month" && html`<th class="number">Enough</th>`}
        </tr>
      </thead>
      <tbody>
        ${rows.map(
          ({ name, paid, wanted, enough }) => html`<tr>
            <td>${name}</td>
            <td class="number">${paid === null ? "not known" : figure(paid)}</td>
            <td class="number">${figure(wanted)}</td>
            ${step === "month" && html`<td class="number">${figure(enough)}</td>`}
          </tr>`,
        )}
      </tbody>
    </table>
  </details>`;

/** The marks of a scale from 0 to `most` or beyond, 1, 2, 5, 10, 20 … seats apart. */
function scale(most) {
  let unit = 1;
  while (unit * MARKS < most) unit *= String(unit)[0] === "2" ? 2.5 : 2;
  return Array.from({ length: Math.ceil(most / unit) + 1 }, (_, at) => at * unit);
}

/** The lines below a month. Of several years only each January has any. */
function monthLabel(steps, at) {
  const [year, month] = steps[at].split("-");
  if (steps.length > FEW) return month === "01" ? [year] : [];
  const name = dateOf(steps[at], { month: "short" }).slice(0, 3);
  return at === 0 || month === "01" ? [name, year] : [name];
}

/** The lines below a day. Of more than a week and today only Mondays have any. */
function dayLabel(steps, at) {
  if (steps.length <= 8) return [dateOf(steps[at], { weekday: "short" }), dateOf(steps[at], { day: "numeric" })];
  if (new Date(steps[at]).getUTCDay() !== 1) return [];
  return dateOf(steps[at], { day: "numeric", month: "short" }).split(" ");
}
