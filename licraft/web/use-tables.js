// The two tables of the view "Use": the features, and the denials.

import { address, adjust, view } from "./address.js";
import { saveFile, saveJson } from "./files.js";
import { html, useState } from "./library.js";
import { byDay, days, looksAhead, verdict, why } from "./use-words.js";
import { count, day, figure } from "./words.js";

/** So many rows are shown at first, and fit on the sheet: more denials if it has no chart. */
const FEATURES = 10;
const ASKERS = 6;
const MANY_ASKERS = 14;

const collator = new Intl.Collator("en", { numeric: true });
const compare = (a, b) => (typeof a === "string" ? collator.compare(a, b) : b - a);

/** A column of numbers, which are sorted with the greatest first. */
const numbers = (title, field, kind = "") => ({
  title,
  field,
  kind: `number ${kind}`,
  cell: (row) => (row[field] === null ? "–" : figure(row[field])),
});

/** The features, by urgency; `onChoose` is called when the chart of one is asked for. */
export function Features({ sheet, features, chosen, onChoose }) {
  const link = (use) =>
    html`<a
      href=${address({ ...view.value, of: use.feature })}
      aria-current=${use === chosen ? "true" : undefined}
      onClick=${onChoose}
      >${use.feature}</a
    >`;
  const advice = (use) => html`<span class=${verdict(use).kind}>${verdict(use).text}</span>`;
  const next = (use) => (use.next === null ? html`<span class="soft">(${figure(use.enough)})</span>` : figure(use.next));
  const columns = [
    { title: "Feature", field: "feature", kind: "what", cell: (use) => (chosen ? link(use) : use.feature) },
    numbers("Paid for", "licensed"),
    numbers("Wanted", "wanted", looksAhead(sheet) ? "wide" : ""),
    numbers("Enough", "enough"),
    numbers("Denied", "denied", "wide"),
    ...(looksAhead(sheet) ? [{ ...numbers("Next year", "next"), cell: next }] : []),
    { title: "Advice", field: "", kind: "verdict", cell: advice },
  ];
  return html`<${Listed}
    title="Features"
    things="features"
    columns=${columns}
    rows=${features}
    first=${FEATURES}
    sought="Find a feature"
    words=${(use) => use.feature}
    file=${["use", sheet]}
  >
    <b>Paid for</b>: licensed today. <b>Wanted</b>: the most seats in use, waited for or denied at one
    time; a wait counts when it is over. <b>Enough</b>: would have served ${"99\u00a0%"} of the requests at once${
      byDay(sheet) && sheet.steps.length <= 31 ? "" : ", in the busiest month"
    }. ${looksAhead(sheet) && html`<b>Next year</b>: enough, with a year's steady growth; in brackets without, if requests were too few to tell. `}<b>Idle</b>: never used, not even at the peak.
  <//>`;
}

export function Denials({ denials, yesterday, roomy }) {
  const { total, askers, first, last } = denials;
  const left = total - askers.reduce((sum, asker) => sum + asker.times, 0);
  const at = (time) => `${first === last ? "" : `${day(time.slice(0, 10))}, `}${time.slice(11, 16)}`;
  const when = (asker) => [...new Set([at(asker.first), at(asker.last)])].join(" to ");
  const who = ({ user, host }) =>
    html`${user || html`<span class="soft">no name</span>`} <small class="soft">${host}</small>`;
  const reason = (asker) => html`${why(asker.reason)}<small class="soft">${asker.text}</small>`;
  const columns = [
    { title: "Who", field: "user", kind: "who", cell: who },
    { title: "Feature", field: "feature", kind: "who", cell: (asker) => asker.feature },
    { title: "Why", field: "reason", kind: "why", cell: reason },
    numbers("Times", "times"),
    { title: "When", field: "first", kind: "when wide", cell: when },
  ];
  return html`<${Listed}
    title=${yesterday ? `Denied yesterday, ${day(first)}` : `Denied, ${days(denials)}`}
    things="rows"
    columns=${columns}
    rows=${askers}
    first=${roomy ? MANY_ASKERS : ASKERS}
    sought="Find a user, machine or feature"
    words=${({ user, host, feature }) => `${user}\n${host}\n${feature}`}
    file=${["denials", denials]}
  >
    ${total ? `${count(total, "request was", "requests were")} denied.` : "No request was denied."}
    ${left > 0 && ` ${figure(left)} of them are not listed: the list ends after ${figure(askers.length)} rows.`}
  <//>`;
}

/**
 * A table that can be searched, sorted and saved; its `first` rows are shown at first, and printed.
 * The search is in the address under the name of the `things`, and the order with `-by` behind that.
 */
function Listed({ title, things, columns, rows, first, sought, words, file, children }) {
  const [all, setAll] = useState(false);
  const { [things]: text = "", [`${things}-by`]: by = "" } = view.value;
  const found = rows.filter((row) => words(row).toLowerCase().includes(text.trim().toLowerCase()));
  const [sorted, turned] = [by.replace(/^-/, ""), by.startsWith("-")];
  if (sorted && columns.some(({ field }) => field === sorted)) found.sort((a, b) => compare(a[sorted], b[sorted]));
  if (turned) found.reverse();
  const head = ({ title, field, kind }) => {
    const way = kind.startsWith("number") !== turned ? "descending" : "ascending";
    return html`<th class=${kind} aria-sort=${field === sorted ? way : undefined}>
      <button onClick=${() => adjust({ [`${things}-by`]: by === field ? `-${field}` : field }, { typing: true })}>${title}</button>
    </th>`;
  };
  const line = (row, at) =>
    html`<tr class=${at < first ? "" : "unprinted"}>
      ${columns.map(({ kind, cell }) => html`<td class=${kind}>${cell(row)}</td>`)}
    </tr>`;
  return html`<section class="use-card" aria-label=${title}>
    <div class="use-title">
      <h2>${title}</h2>
      ${
        (rows.length > first || text) &&
        html`<input
          type="search"
          aria-label=${sought}
          placeholder=${sought}
          maxlength="100"
          value=${text}
          onInput=${({ target }) => adjust({ [things]: target.value }, { typing: true })}
        />`
      }
      ${
        rows.length > 0 &&
        html`<span class="orders">
          <button aria-label="Save as CSV: ${title}" onClick=${() => saveCsv(...file)}>Save as CSV</button>
          <button aria-label="Save as JSON: ${title}" onClick=${() => saveData(...file)}>Save as JSON</button>
        </span>`
      }
    </div>
    ${
      found.length > 0 &&
      html`<table>
        <thead><tr>${columns.map(head)}</tr></thead>
        <tbody>${(all ? found : found.slice(0, first)).map(line)}</tbody>
      </table>`
    }
    <p class="small" role="status">
      ${text ? `With “${text}”: ${figure(found.length)} of ${figure(rows.length)} ${things}.` : null}
    </p>
    ${
      found.length > first &&
      html`<button class="use-more" onClick=${() => setAll(!all)}>
          ${all ? `Show the first ${first}` : `Show all ${figure(found.length)} ${things}`}
        </button>
        <p class="printed small">These are the first ${first} of ${figure(found.length)} ${things}.</p>`
    }
    <p class="soft small">${children}</p>
  </section>`;
}

const fileName = (name, { first, last }) => `license-${name}-${first === last ? first : `${first}-to-${last}`}`;

/** By the mark at its beginning Excel reads it as UTF-8. */
const saveCsv = (name, report) => saveFile(`${fileName(name, report)}.csv`, "text/csv", "\ufeff", report.csv);

/** The report as the API has it, without its CSV and without the denials, which are a file of their own. */
const saveData = (name, { csv, denials, ...report }) => saveJson(fileName(name, report), report);
