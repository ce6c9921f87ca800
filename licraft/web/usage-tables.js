// The tables of the Usage view: features, products, sites, breakdowns and denials.

import { downloadFile, downloadJson } from "./download.js";
import { formatCount, formatDate, formatNumber } from "./format.js";
import { html, useState } from "./library.js";
import { updateView, view, viewUrl } from "./router.js";
import { byDay, denialReason, formatDateRange, hasForecast, OWN_USAGE, shortAdvice } from "./usage-text.js";

/** The number of rows shown at first, chosen to fit one printed page. Without a chart, more denials fit. */
const FEATURE_ROWS = 10;
const PRODUCT_ROWS = 6;
const SITE_ROWS = 6;
const DENIAL_ROWS = 6;
const DENIAL_ROWS_WITHOUT_CHART = 14;

export const BREAKDOWNS = {
  group: { title: "Group", note: "A checkout counts for the first of the policy's groups that its user was in at the grant." },
  project: { title: "Project", note: "Clients take the project from LICRAFT_PROJECT." },
  version: { title: "Version", note: "This is the version that the application gave in its request." },
};

const collator = new Intl.Collator("en", { numeric: true });
const compare = (a, b) => (typeof a === "string" ? collator.compare(a, b) : b - a);

/** Build a numeric column, which sorts in descending order first. */
const numberColumn = (title, field, kind = "") => ({
  title,
  field,
  kind: `number ${kind}`,
  cell: (row) => (row[field] === null ? "–" : formatNumber(row[field])),
});

const formatFeature = ({ feature, product }) => (product ? html`${product} <small class="soft">${feature}</small>` : feature);

const SHARE_COLUMNS = [
  { title: "Feature", field: "feature", kind: "what", cell: formatFeature },
  numberColumn("Peak", "peak"),
  numberColumn("Seat-hours", "seat_hours"),
  numberColumn("Requests", "requests", "wide"),
  numberColumn("Denied", "denied", "wide"),
];

/** The features, most urgent first. `onChoose` is called when the user selects one for the chart. */
export function FeatureTable({ report, features, chosen, onChoose }) {
  const link = (use) =>
    html`<a
      href=${viewUrl({ ...view.value, of: use.feature })}
      aria-current=${use === chosen ? "true" : undefined}
      onClick=${onChoose}
      >${use.feature}</a
    >`;
  const advice = (use) => html`<span class=${shortAdvice(use).kind}>${shortAdvice(use).text}</span>`;
  const next = (use) => (use.next === null ? html`<span class="soft">(${formatNumber(use.enough)})</span>` : formatNumber(use.next));
  const licensed = numberColumn("Licensed", "licensed");
  const columns = [
    { title: "Feature", field: "feature", kind: "what", cell: (use) => (chosen ? link(use) : use.feature) },
    { ...licensed, cell: (use) => (!use.uncounted ? licensed.cell(use) : use.named_users?.places ? formatCount(use.named_users.places, "place") : "uncounted") },
    numberColumn("Peak demand", "wanted", hasForecast(report) ? "wide" : ""),
    numberColumn("Needed", "enough"),
    numberColumn("Denied", "denied", "wide"),
    ...(hasForecast(report) ? [{ ...numberColumn("Next year", "next"), cell: next }] : []),
    { title: "Advice", field: "", kind: "verdict", cell: advice },
  ].filter(({ field }) => !report.is_partial || !["licensed", ""].includes(field));
  return html`<${ReportTable}
    title="Features"
    things="features"
    columns=${columns}
    rows=${features}
    first=${FEATURE_ROWS}
    searchLabel="Search features"
    words=${(use) => [use.feature, ...(use.products ?? []).map((row) => row.product)].join("\n")}
    file=${["use", report]}
  >
    ${!report.is_partial && html`<b>Licensed</b>: seats licensed today. `}<b>Peak demand</b>: the most seats in use, waited for or denied at
    once; a wait is counted after it ends. <b>Needed</b>: the seats that would have served 99% of requests immediately${
      byDay(report) && report.steps.length <= 31 ? "" : " in the busiest month"
    }. ${hasForecast(report) && html`<b>Next year</b>: needed seats plus a year of steady growth; parentheses mean too few requests to estimate growth. `}${!report.is_partial && html`<b>Idle</b>: never used, even at the peak.`}
  <//>`;
}

/** The products that the features' units paid for, those that need more units first. */
export function ProductTable({ report, features }) {
  const rows = features
    .flatMap((use) => (use.products ?? []).map((row) => ({ ...row, feature: use.feature, short: use.needed_for?.includes(row.product) })))
    .toSorted((a, b) => b.unmet - a.unmet);
  if (!rows.length) return null;
  const advice = ({ short, capped }) => {
    const needs = [short && "more units", capped && "a higher cap"].filter(Boolean);
    return needs.length > 0 && html`<span class="bad">needs ${needs.join(" and ")}</span>`;
  };
  const columns = [
    { title: "Product", field: "product", kind: "what", cell: (row) => row.product || html`<span class="soft">(direct)</span>` },
    { title: "Paid with", field: "feature", kind: "what", cell: (row) => row.feature },
    numberColumn("Units at peak", "at_peak"),
    numberColumn("Unit-hours", "unit_hours", "wide"),
    numberColumn("Requests", "requests", "wide"),
    numberColumn("Waited", "waited", "wide"),
    numberColumn("Denied", "denied", "wide"),
    numberColumn("Unmet", "unmet"),
    { title: "Advice", field: "", kind: "verdict", cell: advice },
  ];
  const { first, last, products_csv: csv } = report;
  const products = rows.map(({ short, ...row }) => row);
  return html`<${ReportTable}
    title="Products"
    things="products"
    columns=${columns}
    rows=${rows}
    first=${PRODUCT_ROWS}
    searchLabel="Search products"
    words=${({ product, feature }) => `${product}\n${feature}`}
    file=${["products", { first, last, csv, products }]}
  >
    These units are included in the features above. <b>Units at peak</b>: the product's part of the feature's peak
    usage. <b>Unmet</b>: the units that requests waited for or were denied, without retries. More units do not help
    a product that has reached its cap.
  <//>`;
}

/** The usage at each site of a parent pool. A site's name leads to a report on only that site. */
export function SiteTable({ report }) {
  const { first, last, sites: rows, sites_csv: csv } = report;
  if (!rows?.length) return null;
  const link = ({ site }) => html`<a href=${viewUrl({ ...view.value, site: site || OWN_USAGE })}>${site || "(this pool)"}</a>`;
  const columns = [{ title: "Site", field: "site", kind: "what", cell: link }, ...SHARE_COLUMNS];
  return html`<${ReportTable}
    title="Sites"
    things="entries"
    columns=${columns}
    rows=${rows}
    first=${SITE_ROWS}
    searchLabel="Search sites and features"
    words=${({ site, feature, product = "" }) => `${site}\n${feature}\n${product}`}
    file=${["sites", { first, last, csv, sites: rows }]}
  >
    This usage is included in the features above. The sites' peaks may be at different times, so they can add up to
    more than a feature's peak.
  <//>`;
}

/** The usage by group, project or version, if the user has chosen one of them. */
export function ShareTable({ report }) {
  const { first, last, shares: rows, shares_csv: csv } = report;
  const { by } = view.value;
  if (!rows || !Object.hasOwn(BREAKDOWNS, by)) return null;
  const { title, note } = BREAKDOWNS[by];
  const cell = ({ name }) => name || html`<span class="soft">(none)</span>`;
  return html`<${ReportTable}
    title="${title}s"
    things="entries"
    columns=${[{ title, field: "name", kind: "what", cell }, ...SHARE_COLUMNS]}
    rows=${rows}
    first=${FEATURE_ROWS}
    searchLabel="Search ${by}s and features"
    words=${({ name, feature, product = "" }) => `${name}\n${feature}\n${product}`}
    file=${[`${by}s`, { first, last, csv, [`${by}s`]: rows }]}
  >
    ${note} All columns but the peak add up to the feature's total.
  <//>`;
}

export function DenialTable({ denials, yesterday, roomy }) {
  const { total, askers, first, last } = denials;
  const left = total - askers.reduce((sum, asker) => sum + asker.times, 0);
  const at = (time) => `${first === last ? "" : `${formatDate(time.slice(0, 10))}, `}${time.slice(11, 16)}`;
  const when = (asker) => [...new Set([at(asker.first), at(asker.last)])].join(" to ");
  const who = ({ user, host, site }) =>
    html`${user || html`<span class="soft">unnamed</span>`} <small class="soft">${site ? `${host} at ${site}` : host}</small>`;
  const reason = (asker) => html`${denialReason(asker)}<small class="soft">${asker.text}</small>`;
  const columns = [
    { title: "User", field: "user", kind: "who", cell: who },
    { title: "Feature", field: "feature", kind: "who", cell: formatFeature },
    { title: "Reason", field: "reason", kind: "why", cell: reason },
    numberColumn("Count", "times"),
    { title: "Time", field: "first", kind: "when wide", cell: when },
  ];
  return html`<${ReportTable}
    title=${yesterday ? `Denied yesterday, ${formatDate(first)}` : `Denied, ${formatDateRange(denials)}`}
    things="rows"
    columns=${columns}
    rows=${askers}
    first=${roomy ? DENIAL_ROWS_WITHOUT_CHART : DENIAL_ROWS}
    searchLabel="Search users, hosts and features"
    words=${({ user, host, feature, product = "", site = "" }) => `${user}\n${host}\n${feature}\n${product}\n${site}`}
    file=${["denials", denials]}
  >
    ${total ? `${formatCount(total, "request was", "requests were")} denied.` : "No requests were denied."}
    ${left > 0 && ` ${formatNumber(left)} of them ${left === 1 ? "is" : "are"} not listed, because the list is limited to ${formatNumber(askers.length)} rows.`}
  <//>`;
}

/**
 * A table that can be searched, sorted and downloaded. Only the `first` rows are shown initially and
 * printed. The search text is stored in the URL parameter named by `things`, and the sort order in
 * `<things>-by`.
 */
function ReportTable({ title, things, columns, rows, first, searchLabel, words, file, children }) {
  const [all, setAll] = useState(false);
  const { [things]: text = "", [`${things}-by`]: by = "" } = view.value;
  const result = rows.filter((row) => words(row).toLowerCase().normalize().includes(text.trim().toLowerCase().normalize()));
  const [sorted, reversed] = [by.replace(/^-/, ""), by.startsWith("-")];
  if (sorted && columns.some(({ field }) => field === sorted)) result.sort((a, b) => compare(a[sorted], b[sorted]));
  if (reversed) result.reverse();
  const head = ({ title, field, kind }) => {
    const direction = kind.startsWith("number") !== reversed ? "descending" : "ascending";
    return html`<th class=${kind} aria-sort=${field === sorted ? direction : undefined}>
      <button onClick=${() => updateView({ [`${things}-by`]: by === field ? `-${field}` : field }, { typing: true })}>${title}</button>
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
          aria-label=${searchLabel}
          placeholder=${searchLabel}
          maxlength="100"
          value=${text}
          onInput=${({ target }) => updateView({ [things]: target.value }, { typing: true })}
        />`
      }
      ${
        rows.length > 0 &&
        html`<span class="orders">
          <button aria-label="Download CSV: ${title}" onClick=${() => downloadCsv(...file)}>Download CSV</button>
          <button aria-label="Download JSON: ${title}" onClick=${() => downloadReport(...file)}>Download JSON</button>
        </span>`
      }
    </div>
    ${
      result.length > 0 &&
      html`<table>
        <thead><tr>${columns.map(head)}</tr></thead>
        <tbody>${(all ? result : result.slice(0, first)).map(line)}</tbody>
      </table>`
    }
    <p class="small" role="status">
      ${text ? `Matches for “${text}”: ${formatNumber(result.length)} of ${formatNumber(rows.length)} ${things}.` : null}
    </p>
    ${
      result.length > first &&
      html`<button class="use-more" onClick=${() => setAll(!all)}>
          ${all ? `Show the first ${first}` : `Show all ${formatNumber(result.length)} ${things}`}
        </button>
        <p class="printed small">Showing the first ${first} of ${formatNumber(result.length)} ${things}.</p>`
    }
    <p class="soft small">${children}</p>
  </section>`;
}

const fileName = (name, { first, last }) => `license-${name}-${first === last ? first : `${first}-to-${last}`}`;

/** The byte order mark makes Excel read the file as UTF-8. */
const downloadCsv = (name, report) => downloadFile(`${fileName(name, report)}.csv`, "text/csv", "\ufeff", report.csv);

/** Download the report as the API returns it, without the CSV and the denials, which are separate files. */
const downloadReport = (name, { csv, products_csv, sites_csv, shares_csv, denials, ...report }) => downloadJson(fileName(name, report), report);
