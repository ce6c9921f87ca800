// The Usage view: licensed seats, peak demand and needed seats per feature, and denied requests.

import { ApiError } from "./api.js";
import { SimulatedUsageNote } from "./demo-controls.js";
import { formatCount, formatDate, formatDatesIn, formatList } from "./format.js";
import { html, useEffect, useMemo, useRef, useState } from "./library.js";
import { updateView, view, viewUrl } from "./router.js";
import { openSignInDialog } from "./signin.js";
import { features as licensed, pool } from "./state.js";
import { Chart } from "./usage-chart.js";
import { useReport } from "./usage-report.js";
import { BREAKDOWNS, DenialTable, FeatureTable, ProductTable, ShareTable, SiteTable } from "./usage-tables.js";
import { byUrgency, forecastText, formatDateRange, headline, isShort, OWN_USAGE, seatsNextYear } from "./usage-text.js";
import { StatementButton } from "./vendor-files.js";

const SPANS = { yesterday: "Yesterday", "7d": "7 days", "30d": "30 days", "12m": "12 months", "18m": "18 months" };
/** More notes about the usage log would not fit on one printed page. */
const MAX_NOTES = 3;
/** A longer headline gets a smaller font, because it would fill a phone's screen. */
const LONG_HEADLINE_CHARS = 100;

const withForecast = (use) => ({ ...use, next: seatsNextYear(use) });

export function UsageView() {
  const { first, last, span = "30d", site, by } = view.value;
  const days = first || last ? { ...(first && { from: first }), ...(last && { to: last }) } : { span };
  const query = { ...days, ...(site && { site }), ...(Object.hasOwn(BREAKDOWNS, by) && { by }) };
  const [attempt, setAttempt] = useState(0);
  const state = useReport(query, attempt);
  const { report } = state;
  const features = useMemo(() => report?.features.map(withForecast).toSorted(byUrgency), [report]);
  const { bad, rest } = report ? headline(report, features) : { rest: pendingHeadline(state) };
  return html`<section class="use">
    <${SimulatedUsageNote} />
    <${Toolbar} span=${query.span} shown=${report ?? { first, last }} ready=${Boolean(report)} />
    <div class="use-say">
      <p class="printed"><b>${pool.value.shown_as || pool.value.pool}</b>: license usage</p>
      <h1 aria-live="polite" class=${`${bad}${rest}`.length > LONG_HEADLINE_CHARS && "lengthy"}>${bad && html`<span class="bad">${bad}</span> `}${rest}</h1>
      ${site && html`<${SelectedSite} site=${site} />`}
      ${
        report
          ? html`<${Forecast} report=${report} features=${features} /><${ReportDetails} report=${report} />`
          : html`<${ReportProgress} ...${state} again=${() => setAttempt(attempt + 1)} />`
      }
    </div>
    ${report?.steps.length > 0 && html`<${ReportBody} report=${report} features=${features} span=${query.span} />`}
  </section>`;
}

function SelectedSite({ site }) {
  return html`<p>
    Only ${site === OWN_USAGE ? "the checkouts at this pool itself" : html`the site <b>${site}</b>`}.${" "}
    <a class="unprinted" href=${viewUrl({ ...view.value, site: "" })}>Show all sites</a>
  </p>`;
}

/** The toolbar: date range, and buttons to copy the link and to print. */
function Toolbar({ span, shown, ready }) {
  const [link, setLink] = useState({});
  const choose = (event) => {
    event.preventDefault();
    const { first, last } = event.target.elements;
    updateView({ span: "", first: first.value, last: last.value });
  };
  const copy = async () => {
    const { href } = location;
    try {
      await navigator.clipboard.writeText(href);
      setLink({ href, copied: true });
    } catch {
      setLink({ href }); // Browsers allow clipboard access only over HTTPS.
    }
  };
  const handed = link.href === location.href;
  return html`<div class="use-tools">
      <nav aria-label="Period">
        ${Object.entries(SPANS).map(
          ([name, text]) => html`<a
            href=${viewUrl({ ...view.value, span: name, first: "", last: "" })}
            aria-current=${name === span ? "true" : undefined}
            >${text}</a
          >`,
        )}
      </nav>
      <form onSubmit=${choose}>
        <${DateInput} label="From" name="first" value=${shown.first} />
        <${DateInput} label="to" name="last" value=${shown.last} />
        <button>Show</button>
      </form>
      <label>Break down by
        <select value=${view.value.by ?? ""} onChange=${({ target }) => updateView({ by: target.value })}>
          <option value="">–</option>
          ${Object.entries(BREAKDOWNS).map(([name, { title }]) => html`<option value=${name}>${title}</option>`)}
        </select>
      </label>
      <div>
        <${StatementButton} />
        <button onClick=${copy}>Copy link</button>
        <button disabled=${!ready} onClick=${() => print()}>Print</button>
      </div>
    </div>
    <p class="use-link soft small" role="status">
      ${handed && (link.copied ? "Link copied. " : html`Copy this link: <${LinkField} href=${link.href} /> `)}
      ${handed && "The link contains no token, so recipients must sign in."}
    </p>`;
}

/** A date input that keeps the typed value until a different date range is displayed. */
function DateInput({ label, name, value }) {
  const field = useRef(null);
  useEffect(() => void (value && (field.current.value = value)), [value]);
  return html`<label>${label}<input type="date" name=${name} min="2000-01-01" required ref=${field} /></label>`;
}

function LinkField({ href }) {
  const field = useRef(null);
  useEffect(() => field.current.select(), []);
  return html`<input readonly aria-label="Link to this view" value=${href} ref=${field} />`;
}

const needsToken = (error) => error.status === 401 || error.status === 403;

/** The headline while no report is available. */
function pendingHeadline({ error, transient }) {
  if (!error) return "Generating the report…";
  if (needsToken(error)) return "Usage reports are for administrators.";
  return transient ? "The report is not available yet." : "Could not load the report.";
}

function ReportProgress({ counting, error, transient, again }) {
  if (!error) {
    const behind = counting?.behind;
    return html`<p>
        ${behind ? `The server is generating ${formatCount(behind, "other report")} first.` : "A year of heavy usage may take a minute."}
        ${" "}Checkouts are not delayed.
      </p>
      ${counting && html`<progress aria-label="Report progress" value=${counting.done} />`}`;
  }
  if (needsToken(error)) {
    return html`<p>They contain user names. <button onClick=${() => openSignInDialog()}>Sign in</button></p>`;
  }
  const why = error instanceof ApiError ? error.message : "The server is not responding";
  return html`<p>
    ${why}. ${transient ? "Retrying…" : error.status >= 500 && html`<button onClick=${again}>Try again</button>`}
  </p>`;
}

function Forecast({ report, features }) {
  if (report.is_partial) return null;
  const message = forecastText(report, features);
  const ending = licensed.value.filter(({ expires_in_days: left }) => left !== null && left <= 365);
  const ends = ending.map(({ feature, expires }) => `${feature} (${formatDate(expires)})`);
  const renew = ends.length > 0 && ` Due for renewal: ${formatList(ends, 2)}.`;
  if (message) return html`<p><b>Next year:</b> ${message}${renew}</p>`;
  const year = viewUrl({ ...view.value, span: "12m", first: "", last: "" });
  return view.value.span !== "12m" && html`<p class="unprinted"><a href=${year}>Show the forecast for next year</a></p>`;
}

function ReportDetails({ report }) {
  const form = { dateStyle: "medium", timeStyle: "short" };
  const counted = new Date(report.time).toLocaleString("en-GB", form);
  const { notes } = report;
  const more = notes.length > MAX_NOTES ? notes.length - MAX_NOTES + 1 : 0;
  const lines = more ? [...notes.slice(0, -more), `The log has ${more} more gaps`] : notes;
  return html`<p><b>${formatDateRange(report)}</b>, time zone ${report.zone}. Generated by ${report.server} on ${counted}.</p>
    <ul>
      ${lines.map((line) => html`<li class="wait">${line}.</li>`)}
    </ul>`;
}

function ReportBody({ report, features, span }) {
  const { of } = view.value;
  const heading = useRef(null);
  const named = features.find((use) => use.feature === of) ?? features.find((use) => of && use.products?.some((row) => row.product === of));
  const chosen = report.steps.length > 1 && (named ?? features[0]);
  const denials =
    report.denials &&
    html`<${DenialTable} key="denials" denials=${report.denials} yesterday=${Boolean(span) && span !== "7d"} roomy=${!chosen} />`;
  const show = () => setTimeout(() => heading.current?.focus());
  return html`${isShort(report) && denials}
    ${
      chosen &&
      html`<section class="use-card" aria-label="Chart">
        ${of && !named && html`<p class="wait">“${of}” is not licensed, and was not used in this period.</p>`}
        <h2 tabindex="-1" ref=${heading}>${chosen.feature}</h2>
        <p>${formatDatesIn(chosen.advice)}</p>
        <${Chart} use=${chosen} steps=${report.steps} />
      </section>`
    }
    ${
      features.length > 0 &&
      html`<${FeatureTable} report=${report} features=${features} chosen=${chosen} onChoose=${show} />`
    }
    <${ProductTable} report=${report} features=${features} />
    <${SiteTable} report=${report} />
    <${ShareTable} report=${report} />
    ${!isShort(report) && denials}`;
}
