// Who holds seats: of one feature, of all, or those who are searched for.

import { address, adjust, view } from "./address.js";
import { ask, mayChange, seesNames } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { askForSeat } from "./asks.js";
import { html, useMemo, useState } from "./library.js";
import { askToRevoke, askToRevokeAll } from "./revoke.js";
import { pool } from "./state.js";
import { Table } from "./table.js";
import { lingers } from "./who.js";
import { count, figure, moment, seatsOf, span } from "./words.js";

const FIRST = 200;
/** A whole list is read in parts, and ends after so many holders. */
const PART = 5000;
const MOST = 100_000;
/** After this share of the ttl a program has missed two heartbeats. */
const SILENT = 0.75;
const silentAfter = () => Math.ceil(SILENT * pool.peek().ttl);
const NAMED = 5;
const OLD_MS = 10_000;
const WHOLE_EACH_MS = 30_000;

/**
 * The holders, read anew when something happens to them: those of the longest standing, until
 * somebody calls `showAll`, or the `silent` ones. With a `field` the `search` is a whole name in it.
 */
export function useHolders(feature, search, { silent = false, field = "" } = {}) {
  const topic = JSON.stringify([feature, search, silent]);
  const [wholeOf, setWholeOf] = useState("");
  const whole = silent || Boolean(field) || wholeOf === topic || Boolean(view.value.by);
  const query = new URLSearchParams({
    limit: whole ? PART : FIRST,
    ...(feature && { feature }),
    ...(search && { search }),
    ...(silent && seesNames() && { silent: silentAfter() }),
  });
  const [long, setLong] = useState(false);
  const concerns = (event) => !long && "count" in event && (!feature || event.feature === feature);
  const asked = useAsked((!search || seesNames()) && `v1/authorizations?${query}`, concerns, {
    soon: Boolean(search),
    topic,
    ...(whole && { by: askAll }),
    ...(long && { each: WHOLE_EACH_MS }),
  });
  if (long !== asked.found?.authorizations.length > 5 * FIRST) setLong(!long);
  const found = useMemo(() => {
    if (!field || !asked.found) return asked.found;
    const own = ({ client }) => client[field]?.toLowerCase() === search.toLowerCase();
    return { ...asked.found, authorizations: asked.found.authorizations.filter(own) };
  }, [asked.found, field]);
  return { ...asked, found, long, showAll: !whole && (() => setWholeOf(topic)) };
}

/** A list with all its parts. The last holders of a part are in the next one, too. */
async function askAll(path) {
  const first = await ask(path);
  const all = new Map();
  for (let part = first; ; part = await ask(`${path}&from=${part.next}`)) {
    for (const one of part.authorizations) all.set(one.id, one);
    if (!part.next || all.size >= MOST) return { ...first, authorizations: [...all.values()], truncated: part.truncated };
  }
}

/** For how many seconds a program was not heard, by its server's clock, if that is unusually long. */
export function silence(one, asOf) {
  const silent = (Date.parse(asOf[one.server]) - Date.parse(one.last_heartbeat)) / 1000;
  return silent > SILENT * pool.peek().ttl ? silent : 0;
}

/** The way to silent programs; administrators see how many machines have some. */
export function SilentLink() {
  const path = mayChange() && `v1/authorizations?silent=${silentAfter()}&limit=${FIRST}`;
  const { found } = useAsked(path, () => false);
  const silent = found?.authorizations.filter((one) => silence(one, found.as_of)) ?? [];
  const machines = new Set(silent.map(({ client }) => client.host)).size;
  return html`<a class=${machines ? "wait" : ""} href=${address({ page: "holders", show: "silent" })}>
    Silent machines${machines > 0 && html`: <b>${machines}${found.truncated && "+"}</b>`}
  </a>`;
}

/** A button for each machine of some checkouts, if they are few. */
function Machines({ rows }) {
  const hosts = [...Map.groupBy(rows, ({ client }) => client.host)].filter(([host]) => host);
  if (!mayChange() || hosts.length > NAMED) return null;
  return hosts.map(
    ([host, own]) => html`<p key=${host}>
      <b>${host}</b> has ${count(seatsOf(own), "seat")} here.${" "}
      <button onClick=${() => askToRevokeAll("host", host)} aria-label=${`Take all back from ${host}`}>Take all back</button>
    </p>`,
  );
}

/** The table of an answer of `useHolders`, of one `feature` or of any; `none` is said if it is empty. */
export function Holders({ asked, label, none, feature = "", onlySilent = false, byMachine = onlySilent }) {
  const { found, showAll, long, at } = asked;
  const rows = useMemo(
    () => found?.authorizations.filter((one) => !onlySilent || silence(one, found.as_of)),
    [found, onlySilent],
  );
  // With the same columns the table keeps its rows when other parts of the page change.
  const all = useMemo(() => columns(found?.as_of, !feature), [found, feature, seesNames(), mayChange()]);
  const unread = html`<${Unread} asked=${asked} what="the holders" />`;
  if (!found) return unread;
  const old = html`${unread}<${Old} asOf=${found.as_of} />`;
  if (!rows.length) return html`${none && html`<p class="nothing">${none}</p>`}${old}`;
  const total = `${count(rows.length, "checkout")} with ${count(seatsOf(rows), "seat")}`;
  const first = `The first ${figure(found.authorizations.length)}`;
  return html`${byMachine && html`<${Machines} rows=${rows} />`}<${Table}
      label=${label}
      kind="held"
      columns=${all}
      rows=${rows}
      sort=${view.value.by || "since"}
      onSort=${(by) => adjust({ ...(feature && { feature }), by: by === "since" ? "" : by }, { typing: true })}
    />
    <p class="shown">
      ${found.truncated ? first + (found.total ? ` of ${figure(found.total)}` : ": there are more") : total}
      ${long && `, as of ${moment(at, { seconds: true })}`}
      ${found.truncated && (showAll ? html`<button onClick=${showAll}>Show all</button>` : ". Only these are sorted: search to find the others.")}
    </p>
    ${old}`;
}

function columns(asOf, withFeature) {
  const text = (title, field, kind = "") => ({
    title,
    kind: `text ${field} ${kind}`,
    value: (one) => one.client[field] ?? "",
    cell: ({ client }) =>
      field === "app"
        ? html`<span class="soft" title=${client.app}>${client.app}</span>`
        : html`<${Name} name=${client[field]} bold=${field === "user"} />`,
  });
  const all = [
    seesNames() && text("User", "user"),
    seesNames() && text("Machine", "host"),
    withFeature && {
      title: "Feature",
      kind: "text of",
      value: (one) => one.feature,
      cell: ({ feature }) => html`<a href=${address({ feature })} title=${feature}>${feature}</a>`,
    },
    seesNames() && text("Program", "app", "wide"),
    {
      title: "Since",
      kind: "since",
      value: (one) => Date.parse(one.granted_at),
      cell: (one) =>
        html`${moment(one.granted_at)}<${Why} id=${one.id} silent=${silence(one, asOf)} />`,
    },
    withFeature && {
      title: "Last heard",
      kind: "heard wide",
      value: (one) => Date.parse(one.last_heartbeat),
      cell: (one) => html`<span class="soft">${moment(one.last_heartbeat)}</span>`,
    },
    { title: "Seats", kind: "number seats", value: (one) => one.count, cell: (one) => one.count },
    seesNames() && {
      title: "Change",
      kind: "number does",
      cell: (one) => html`<${Does} one=${one} />`,
    },
  ];
  return all.filter(Boolean);
}

/** A user or a machine, as a link to all that is known of it. */
function Name({ name, bold }) {
  if (!name) return bold && html`<b>unnamed</b>`;
  return html`<a class="quiet" tabindex="-1" href=${address({ find: name })} title=${name}>
    ${bold ? html`<b>${name}</b>` : name}
  </a>`;
}

function Does({ one }) {
  const who = one.client.user || "unnamed";
  const may = mayChange();
  return html`<button class=${may && "wide"} aria-label=${`Ask ${who} for the seat`} onClick=${() => askForSeat(one)}>
      Ask
    </button>
    ${may && html`<button aria-label=${`Take back from ${who}`} onClick=${() => askToRevoke(one)}>Take back</button>`}`;
}

/** Why somebody has a seat, if that is no usual checkout. */
function Why({ id, silent }) {
  if (silent) {
    const left = span(Math.max(1, pool.peek().ttl - silent));
    return html` <small class="wait">silent for ${span(silent)}, free in ${left}</small>`;
  }
  if (lingers(id)) return html` <small class="soft">kept between two programs</small>`;
  return id.includes("@") && html` <small class="soft">job ${id.split("@")[0]}</small>`;
}

/** Which servers did not tell themselves what they have granted: their part may be old. */
function Old({ asOf }) {
  const latest = Math.max(...Object.values(asOf).map((time) => Date.parse(time) || 0));
  const down = (name) => pool.value.servers.some((one) => one.name === name && one.state === "down");
  const old = Object.entries(asOf).filter(([name, time]) => down(name) || !(latest - Date.parse(time) < OLD_MS));
  return old.map(
    ([server, time]) => html`<p key=${server} class="wait small">
      ${server} is silent: ${time ? `this is as of ${moment(time)} there` : "nothing is known of it"}.
    </p>`,
  );
}
