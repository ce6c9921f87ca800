// The table of seat holders, for one feature, all features or a search.

import { apiRequest, canSeeNames, canSupport } from "./api.js";
import { confirmChange } from "./changes.js";
import { isLingering } from "./client-name.js";
import { formatCount, formatDuration, formatNumber, formatTime } from "./format.js";
import { html, useMemo, useState } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";
import { formatEdition, formatRequested, formatTotalUnits, formatUnits, isAbout, requested } from "./products.js";
import { openReleaseRequestDialog } from "./release-requests.js";
import { updateView, view, viewUrl } from "./router.js";
import { queryWithSites, siteSuffix, UnreachedSites } from "./site-coverage.js";
import { pool, unitOf } from "./state.js";
import { Table } from "./table.js";

const INITIAL_LIMIT = 200;
/** The full list is loaded in pages of `PAGE_SIZE`, up to `MAX_HOLDERS` in total. */
const PAGE_SIZE = 5000;
const MAX_HOLDERS = 100_000;
/** After this fraction of the TTL, a client has missed two heartbeats. */
const OVERDUE_FRACTION = 0.75;
const overdueAfterSeconds = () => Math.ceil(OVERDUE_FRACTION * pool.peek().ttl);
const MAX_HOST_BUTTONS = 5;
const STALE_MS = 10_000;
const FULL_LIST_POLL_MS = 30_000;

/**
 * Poll the holders, and reload them after relevant events. Only the oldest checkouts are loaded until
 * `showAll` is called. `silent` selects unresponsive clients. A `filter` of user and host replaces the
 * substring `search`.
 */
export function useHolders(feature, search, { silent = false, filter } = {}) {
  const cacheKey = JSON.stringify([feature, search, silent, filter]);
  const [wholeOf, setWholeOf] = useState("");
  const whole = silent || Boolean(filter) || wholeOf === cacheKey || Boolean(view.value.by);
  const query = queryWithSites({
    limit: whole ? PAGE_SIZE : INITIAL_LIMIT,
    ...(feature && { feature }),
    ...(filter ?? (search && { search })),
    ...(silent && canSeeNames() && { silent: overdueAfterSeconds() }),
  });
  const [long, setLong] = useState(false);
  const isRelevant = (event) => !long && "count" in requested(event) && (!feature || isAbout(event, feature));
  const resource = useResource((!search || canSeeNames()) && `v1/authorizations?${query}`, isRelevant, {
    debounce: Boolean(search),
    cacheKey,
    ...(whole && { load: loadAllPages }),
    ...(long && { intervalMs: FULL_LIST_POLL_MS }),
  });
  if (long !== resource.result?.authorizations.length > 5 * INITIAL_LIMIT) setLong(!long);
  return { ...resource, long, showAll: !whole && (() => setWholeOf(cacheKey)) };
}

/** Load every page of a list. Consecutive pages overlap, so holders are deduplicated by ID. */
async function loadAllPages(path) {
  const first = await apiRequest(path);
  const all = new Map();
  for (let part = first; ; part = await apiRequest(`${path}&from=${part.next}`)) {
    for (const item of part.authorizations) all.set(item.id, item);
    if (!part.next || all.size >= MAX_HOLDERS) return { ...first, authorizations: [...all.values()], truncated: part.truncated };
  }
}

/** The TTL of a checkout. A site has its own. */
export const ttlOf = (item) => item.ttl ?? pool.peek().ttl;

/** The seconds since a client's last heartbeat, by its server's clock, or 0 if none is overdue. */
export function overdueSeconds(item, asOf) {
  const silent = (Date.parse(asOf[item.server]) - Date.parse(item.last_heartbeat)) / 1000;
  return silent > OVERDUE_FRACTION * ttlOf(item) ? silent : 0;
}

/** A link to the unresponsive clients. Administrators also see the number of affected hosts. */
export function UnresponsiveLink() {
  const path = canSupport() && `v1/authorizations?${queryWithSites({ silent: overdueAfterSeconds(), limit: INITIAL_LIMIT })}`;
  const { result } = useResource(path, () => false);
  const silent = result?.authorizations.filter((item) => overdueSeconds(item, result.as_of)) ?? [];
  const machines = new Set(silent.map(({ client }) => client.host)).size;
  return html`<a class=${machines ? "wait" : ""} href=${viewUrl({ page: "holders", show: "silent" })}>
    Unresponsive hosts${machines > 0 && html`: <b>${machines}${result.truncated && "+"}</b>`}
  </a>`;
}

/** A "Revoke all" button for each host in `rows`, if there are only a few hosts. */
function RevokeHostButtons({ rows }) {
  const hosts = [...Map.groupBy(rows, ({ client }) => client.host)].filter(([host]) => host);
  if (!canSupport() || hosts.length > MAX_HOST_BUTTONS) return null;
  return hosts.map(
    ([host, own]) => html`<p key=${host}>
      <b>${host}</b> holds ${formatRequested(own)} in this list.${" "}
      <button onClick=${() => confirmChange("revoke", { host })} aria-label=${`Revoke all seats of ${host}`}>Revoke all</button>
    </p>`,
  );
}

/**
 * Render the result of `useHolders`, for one `feature` or all. `emptyText` is shown if there are no
 * rows.
 */
export function Holders({ resource, label, emptyText, feature = "", onlySilent = false, byMachine = onlySilent }) {
  const { result, showAll, long, at } = resource;
  const rows = useMemo(
    () => result?.authorizations.filter((item) => !onlySilent || overdueSeconds(item, result.as_of)),
    [result, onlySilent],
  );
  // Memoize the columns so that the rows are not rendered again when other parts of the page change.
  const all = useMemo(
    () => columns(result?.as_of, !feature, result?.authorizations ?? []),
    [result, feature, canSeeNames(), canSupport()],
  );
  const loadStatus = html`<${LoadStatus} resource=${resource} what="the holders" />`;
  if (!result) return loadStatus;
  const old = html`${loadStatus}<${StaleServerWarnings} asOf=${result.as_of} /><${UnreachedSites} result=${result} what="Holders" />`;
  if (!rows.length) return html`${emptyText && html`<p class="nothing">${emptyText}</p>`}${old}`;
  const paid = formatTotalUnits(rows);
  const total = `${formatCount(rows.length, "checkout")} with ${formatRequested(rows)}${paid && ` (${paid}${rows.some((item) => unitOf(requested(item).feature) === "unit") ? " in all" : ""})`}`;
  const first = `Showing the first ${formatNumber(result.authorizations.length)}`;
  return html`${byMachine && html`<${RevokeHostButtons} rows=${rows} />`}<${Table}
      label=${label}
      kind="held"
      columns=${all}
      rows=${rows}
      sort=${view.value.by || "since"}
      onSort=${(by) => updateView({ ...(feature && { feature }), by: by === "since" ? "" : by }, { typing: true })}
    />
    <p class="shown">
      ${result.truncated ? first + (result.total ? ` of ${formatNumber(result.total)}` : " (there are more)") : total}
      ${long && `, as of ${formatTime(at, { seconds: true })}`}
      ${result.truncated && (showAll ? html`<button onClick=${showAll}>Show all</button>` : ". Sorting applies only to these rows. Use the search to find the others.")}
    </p>
    ${old}`;
}

const formatSharers = ({ client, sharers = [] }) =>
  sharers.map(({ user, host }) => [user || "unnamed", host !== client.host && host].filter(Boolean).join("@")).join(", ");

function columns(asOf, withFeature, rows) {
  const withProducts = rows.some((item) => item.product);
  const text = (title, field, kind = "") => ({
    title,
    kind: `text ${field} ${kind}`,
    value: (item) => item.client[field] ?? "",
    cell: ({ client, site }) =>
      field === "app"
        ? html`<span class="soft" title=${client.app}>${client.app}</span>`
        : html`<${NameLink} name=${client[field]} bold=${field === "user"} />${field === "user" && site && html`<small class="soft" title=${`At the site ${site}`}>${siteSuffix({ site })}</small>`}`,
  });
  const all = [
    canSeeNames() && text("User", "user"),
    canSeeNames() && { ...text("Host", "host"), sortKey: "machine" },
    (withFeature || withProducts) && {
      title: withFeature ? "Feature" : "Product",
      sortKey: "feature",
      kind: "text of",
      value: (item) => requested(item).feature,
      cell: (item) => html`<${FeatureLink} feature=${requested(item).feature} />`,
    },
    rows.some(formatEdition) && {
      title: "Edition",
      kind: "text edition",
      value: formatEdition,
      cell: (item) => html`<span title=${formatEdition(item)}>${formatEdition(item)}</span>`,
    },
    rows.some((item) => item.sharers) && {
      title: "Shared with",
      kind: "text sharers",
      value: formatSharers,
      cell: (item) => item.sharers && html`<span title=${formatSharers(item)}>${formatSharers(item)}</span>`,
    },
    canSeeNames() && { ...text("Application", "app", "wide"), sortKey: "program" },
    {
      title: "Since",
      kind: "since",
      value: (item) => Date.parse(item.granted_at),
      cell: (item) =>
        html`${formatTime(item.granted_at)}<${CheckoutNote} id=${item.id} ttl=${ttlOf(item)} silent=${overdueSeconds(item, asOf)} />`,
    },
    withFeature && {
      title: "Last heartbeat",
      sortKey: "last heard",
      kind: "heard wide",
      value: (item) => Date.parse(item.last_heartbeat),
      cell: (item) => html`<span class="soft">${formatTime(item.last_heartbeat)}</span>`,
    },
    { title: "Seats", kind: "number seats", value: (item) => requested(item).count, cell: (item) => requested(item).count },
    withProducts && {
      title: "Paid",
      kind: "number paid",
      value: (item) => (item.product ? item.count : -1),
      cell: (item) => item.product && html`<span title=${formatUnits(item)}>${formatUnits(item)}</span>`,
    },
    canSeeNames() && {
      title: "Actions",
      kind: "number does",
      cell: (item) => html`<${RowActions} one=${item} />`,
    },
  ];
  return all.filter(Boolean);
}

export const FeatureLink = ({ feature }) => html`<a href=${viewUrl({ feature })} title=${feature}>${feature}</a>`;

/** A user or host name that links to its search results. */
function NameLink({ name, bold }) {
  if (!name) return bold && html`<b>unnamed</b>`;
  return html`<a class="quiet" tabindex="-1" href=${viewUrl({ find: name })} title=${name}>
    ${bold ? html`<b>${name}</b>` : name}
  </a>`;
}

function RowActions({ one: item }) {
  const who = item.client.user || "unnamed";
  const may = canSupport();
  return html`<button class=${may && "wide"} aria-label=${`Ask ${who} to release the seat`} onClick=${() => openReleaseRequestDialog(item)}>
      Ask
    </button>
    ${may && html`<button aria-label=${`Revoke the checkout of ${who}`} onClick=${() => confirmChange("revoke", { id: item.id })}>Revoke</button>`}`;
}

/** A note on an unusual checkout: unresponsive, lingering or part of a job's booking. */
function CheckoutNote({ id, ttl, silent }) {
  if (silent) {
    const left = formatDuration(Math.max(1, ttl - silent));
    return html` <small class="wait">no heartbeat for ${formatDuration(silent)}, expires in ${left}</small>`;
  }
  if (isLingering(id)) return html` <small class="soft">lingering after checkin</small>`;
  return id.includes("@") && html` <small class="soft">job ${id.split("@")[0]}</small>`;
}

/** Warn about servers that did not report their own checkouts, whose rows may therefore be stale. */
function StaleServerWarnings({ asOf }) {
  // A site's servers are named SITE/SERVER, and their clocks are compared only with each other.
  const siteOf = (name) => name.slice(0, name.indexOf("/") + 1);
  const pools = Map.groupBy(Object.keys(asOf), siteOf);
  const latest = (name) => Math.max(...pools.get(siteOf(name)).map((each) => Date.parse(asOf[each]) || 0));
  const down = (name) => pool.value.servers.some((item) => item.name === name && item.state === "down");
  const old = Object.entries(asOf).filter(([name, time]) => down(name) || !(latest(name) - Date.parse(time) < STALE_MS));
  return old.map(
    ([server, time]) => html`<p key=${server} class="wait small">
      ${server} is not responding. ${time ? `Its checkouts are shown as of ${formatTime(time)}` : "Its checkouts are unknown"}.
    </p>`,
  );
}
