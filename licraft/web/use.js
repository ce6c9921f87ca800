// The view "Use": how many seats were paid for, wanted and enough, and which requests were denied.

import { address, adjust, view } from "./address.js";
import { Refused } from "./api.js";
import { html, useEffect, useMemo, useRef, useState } from "./library.js";
import { askForToken } from "./signin.js";
import { features as licensed, pool } from "./state.js";
import { Chart } from "./use-chart.js";
import { useReport } from "./use-report.js";
import { Denials, Features } from "./use-tables.js";
import { byUrgency, days, headline, isShort, nextYear, outlook } from "./use-words.js";
import { count, dated, day, listed } from "./words.js";

const SPANS = { yesterday: "Yesterday", "7d": "7 days", "30d": "30 days", "12m": "12 months", "18m": "18 months" };
/** More lines about the usage log would not fit on the sheet. */
const NOTES = 3;
/** A headline of more characters would fill the screen of a phone. */
const LENGTHY = 100;

const withNext = (use) => ({ ...use, next: nextYear(use) });

export function Use() {
  const { first, last, span = "30d" } = view.value;
  const query = first || last ? { ...(first && { from: first }), ...(last && { to: last }) } : { span };
  const [attempt, setAttempt] = useState(0);
  const state = useReport(query, attempt);
  const { sheet } = state;
  const features = useMemo(() => sheet?.features.map(withNext).toSorted(byUrgency), [sheet]);
  const { bad, rest } = sheet ? headline(sheet, features) : { rest: excuse(state) };
  return html`<section class="use">
    <${Tools} span=${query.span} shown=${sheet ?? { first, last }} ready=${Boolean(sheet)} />
    <div class="use-say">
      <p class="printed"><b>${pool.value.shown_as || pool.value.pool}</b>: use of licenses</p>
      <h1 aria-live="polite" class=${`${bad}${rest}`.length > LENGTHY && "lengthy"}>${bad && html`<span class="bad">${bad}</span> `}${rest}</h1>
      ${
        sheet
          ? html`<${NextYear} sheet=${sheet} features=${features} /><${About} sheet=${sheet} />`
          : html`<${Meanwhile} ...${state} again=${() => setAttempt(attempt + 1)} />`
      }
    </div>
    ${sheet?.steps.length > 0 && html`<${Sheet} sheet=${sheet} features=${features} span=${query.span} />`}
  </section>`;
}

/** The choice of days, and the ways to hand the view on. */
function Tools({ span, shown, ready }) {
  const [link, setLink] = useState({});
  const choose = (event) => {
    event.preventDefault();
    const { first, last } = event.target.elements;
    adjust({ span: "", first: first.value, last: last.value });
  };
  const copy = async () => {
    const { href } = location;
    try {
      await navigator.clipboard.writeText(href);
      setLink({ href, copied: true });
    } catch {
      setLink({ href }); // Browsers give the clipboard only to pages that come by https.
    }
  };
  const handed = link.href === location.href;
  return html`<div class="use-tools">
      <nav aria-label="Time">
        ${Object.entries(SPANS).map(
          ([name, text]) => html`<a
            href=${address({ ...view.value, span: name, first: "", last: "" })}
            aria-current=${name === span ? "true" : undefined}
            >${text}</a
          >`,
        )}
      </nav>
      <form onSubmit=${choose}>
        <${Day} label="From" name="first" value=${shown.first} />
        <${Day} label="to" name="last" value=${shown.last} />
        <button>Show</button>
      </form>
      <div>
        <button onClick=${copy}>Copy link</button>
        <button disabled=${!ready} onClick=${() => print()}>Print</button>
      </div>
    </div>
    <p class="use-link soft small" role="status">
      ${handed && (link.copied ? "The link is copied. " : html`Copy this: <${Link} href=${link.href} /> `)}
      ${handed && "It has no token in it: its reader signs in."}
    </p>`;
}

/** A field for a day, which keeps what is typed until other days are shown. */
function Day({ label, name, value }) {
  const field = useRef(null);
  useEffect(() => void (value && (field.current.value = value)), [value]);
  return html`<label>${label}<input type="date" name=${name} min="2000-01-01" required ref=${field} /></label>`;
}

function Link({ href }) {
  const field = useRef(null);
  useEffect(() => field.current.select(), []);
  return html`<input readonly aria-label="Link to this view" value=${href} ref=${field} />`;
}

const needsToken = (fault) => fault.status === 401 || fault.status === 403;

/** The headline while there are no figures. */
function excuse({ fault, passes }) {
  if (!fault) return "The figures are being counted.";
  if (needsToken(fault)) return "These figures are for administrators.";
  return passes ? "The figures have not come yet." : "The figures are missing.";
}

function Meanwhile({ counting, fault, passes, again }) {
  if (!fault) {
    const behind = counting?.behind;
    return html`<p>
        ${behind ? `The server counts ${count(behind, "other report")} first.` : "A busy year may take a minute."}
        ${" "}No checkout waits for it.
      </p>
      ${counting && html`<progress aria-label="Counted" value=${counting.done} />`}`;
  }
  if (needsToken(fault)) {
    return html`<p>They have the names of users. <button onClick=${() => askForToken()}>Sign in</button></p>`;
  }
  let why = fault instanceof Refused ? fault.message : "The server does not answer";
  if (fault.status === 404) why = "This server has an older release, without this view";
  return html`<p>
    ${why}. ${passes ? "Trying again." : fault.status >= 500 && html`<button onClick=${again}>Try again</button>`}
  </p>`;
}

function NextYear({ sheet, features }) {
  const said = outlook(sheet, features);
  const ending = licensed.value.filter(({ expires_in_days: left }) => left !== null && left <= 365);
  const ends = ending.map(({ feature, expires }) => `${feature} (${day(expires)})`);
  const renew = ends.length > 0 && ` To be renewed: ${listed(ends, 2)}.`;
  if (said) return html`<p><b>Next year:</b> ${said}${renew}</p>`;
  const year = address({ ...view.value, span: "12m", first: "", last: "" });
  return view.value.span !== "12m" && html`<p class="unprinted"><a href=${year}>How many seats next year?</a></p>`;
}

function About({ sheet }) {
  const form = { dateStyle: "medium", timeStyle: "short" };
  const counted = new Date(sheet.time).toLocaleString("en-GB", form);
  const { notes } = sheet;
  const more = notes.length > NOTES ? notes.length - NOTES + 1 : 0;
  const lines = more ? [...notes.slice(0, -more), `The log has ${more} more gaps`] : notes;
  return html`<p><b>${days(sheet)}</b>, time zone ${sheet.zone}. Counted by ${sheet.server} on ${counted}.</p>
    <ul>
      ${lines.map((line) => html`<li class="wait">${line}.</li>`)}
    </ul>`;
}

function Sheet({ sheet, features, span }) {
  const { of } = view.value;
  const heading = useRef(null);
  const named = features.find((use) => use.feature === of);
  const chosen = sheet.steps.length > 1 && (named ?? features[0]);
  const denials =
    sheet.denials &&
    html`<${Denials} key="denials" denials=${sheet.denials} yesterday=${Boolean(span) && span !== "7d"} roomy=${!chosen} />`;
  const show = () => setTimeout(() => heading.current?.focus());
  return html`${isShort(sheet) && denials}
    ${
      chosen &&
      html`<section class="use-card" aria-label="Chart">
        ${of && !named && html`<p class="wait">“${of}” is not licensed, and nobody used it in this time.</p>`}
        <h2 tabindex="-1" ref=${heading}>${chosen.feature}</h2>
        <p>${dated(chosen.advice)}</p>
        <${Chart} use=${chosen} steps=${sheet.steps} />
      </section>`
    }
    ${
      features.length > 0 &&
      html`<${Features} sheet=${sheet} features=${features} chosen=${chosen} onChoose=${show} />`
    }
    ${!isShort(sheet) && denials}`;
}
