// Search results for users, hosts, products, jobs, servers and policy rules. Features are matched in the
// feature list.

import { canSeeNames } from "./api.js";
import { Cards } from "./cards.js";
import { DenialList } from "./denial-list.js";
import { denials, deniedToday } from "./denials.js";
import { FILTERS, matchingFeatures } from "./feature-order.js";
import { Holders, useHolders } from "./holders.js";
import { html } from "./library.js";
import { ServerList } from "./overview-panels.js";
import { usePolicy } from "./policy.js";
import { LoadStatus, useResource } from "./polling.js";
import { Bookings, OfflineSeats, useBookings, useOffline } from "./pool-held-seats.js";
import { MatchingProducts } from "./price-list.js";
import { useQueue, WaitingRequests } from "./queue.js";
import { ReleaseRequests, useReleaseRequests } from "./release-requests.js";
import { viewUrl } from "./router.js";
import { currentSearch, withFilter } from "./search.js";
import { OmittedAtSites } from "./site-coverage.js";
import { pool } from "./state.js";
import { UnknownUser, UserSummary } from "./user-summary.js";

/** The maximum number of matching users and hosts that each get a summary. */
const MAX_SUMMARIES = 3;

/** With a `filter`, the server selects by user and host. Otherwise `search` is a substring. */
export function SearchResults({ search, filter }) {
  const lowercase = (filter?.user ?? filter?.host ?? search).toLowerCase().normalize();
  const has = (text) => Boolean(text?.toLowerCase().normalize().includes(lowercase));
  const fits = ({ client }) => Boolean(filter) || has(client?.user) || has(client?.host);
  const names = canSeeNames() && filter;
  const [holders, queue, offline, bookings, refused] = [
    useHolders("", search, { filter }),
    useQueue("", names),
    useOffline(filter),
    useBookings(filter),
    useResource(names && withFilter("v1/denials", filter), ({ kind }) => kind === "denied"),
  ];
  const policy = usePolicy();
  const refusedIds = new Set(refused.result?.events.map(({ id }) => id));
  const known = {
    holds: holders.result?.authorizations ?? [],
    waits: (canSeeNames() && queue.result?.waiting.filter(fits)) || [],
    denied: [...deniedToday.value.values()].flat().filter(filter ? ({ id }) => refusedIds.has(id) : fits),
    offline: offline.result?.seats.filter(fits) ?? [],
    booked: bookings.result?.bookings.filter(fits) ?? [],
  };
  const asks = useReleaseRequests().filter((item) =>
    filter ? known.holds.some(({ id }) => id === item.checkout) || item.by === filter.user : fits(item) || has(item.by),
  );
  const servers = pool.value.servers.filter(({ name }) => !filter && has(name));
  const lines = (policy.result?.text ?? "").split("\n").map((text, at) => ({ id: at + 1, text }));
  const entries = Object.values(known).flat();
  const people = filter ? entries.slice(0, 1).map(() => ({ name: search, filter, select: () => true })) : matchingNames(known, has);
  const exact = people.filter(({ name }) => filter || name.toLowerCase().normalize() === lowercase);
  const answered = exact.length ? exact : people.length <= MAX_SUMMARIES ? people : [];
  const read =
    denials.value && [holders, queue, offline, bookings, ...(filter ? [refused] : [])].every((item) => item.result && !item.error);
  const other = servers.length > 0 || matchingFeatures.value.length > 0;
  const isHost = filter && !filter.user;
  const unknownUser = !isHost && read && !exact.length && !other && !holders.result.truncated && people.length <= MAX_SUMMARIES;
  return html`<section class="box found" aria-label="Search results">
    <h2 class="unseen">Search results</h2>
    <div aria-live="polite">
      ${unknownUser && html`<${UnknownUser} key=${search} name=${search} client=${filter ?? { user: search }} silent=${queue.result.silent} unreached=${holders.result.unreached} />`}
      ${isHost && read && !people.length && html`<p>No checkouts, waiting requests or recent denials for host “<bdi>${search}</bdi>”.</p>`}
      ${answered.map((item) => html`<${UserSummary} key=${JSON.stringify(item.filter)} ...${item} known=${known} atLeast=${holders.result?.truncated} />`)}
      ${!canSeeNames() && !other && html`<p>No feature or server matches “${search}”. This pool hides all user and host names. Sign in to search for them.</p>`}
    </div>
    ${!filter && html`<${MatchingProducts} search=${search} />`}
    <${ReleaseRequests} title="Release requests" all=${asks} />
    <${WaitingRequests} all=${known.waits} withFeature />
    <${LoadStatus} resource=${queue} what="the queue" quiet />
    <${DenialList} all=${known.denied} />
    <${OfflineSeats} resource=${offline} test=${fits} withFeature />
    <${Bookings} resource=${bookings} test=${(item) => fits(item) || has(item.id)} withFeature />
    ${known.holds.length > 0 && html`<h3>${filter ? `Checkouts of ${search}` : `Checkouts whose user, host or application matches “${search}”`}</h3>`}
    ${canSeeNames() && html`<${Holders} resource=${holders} label="Matching checkouts" />`}
    <${OmittedAtSites} />
    ${servers.length > 0 && html`<${MatchingServers} all=${servers} />`}
    <${Cards}
      title="Matching policy lines"
      all=${lines.filter(({ text }) => text.toLowerCase().normalize().includes(lowercase))}
      card=${({ id, text }) => html`<a href=${viewUrl({ page: "policy", lines: id })}>Line ${id}</a>: ${text.trim()}`}
    />
  </section>`;
}

/** The results for `is:silent`: clients that have missed heartbeats. */
export function UnresponsiveResults() {
  const { text, filter } = currentSearch.value;
  return html`<section class="box found" aria-label="Search results">
    <h2 class="unseen">Search results</h2>
    <h3>Unresponsive clients</h3>
    <${Holders} resource=${useHolders("", text, { silent: true, filter })} label="Matching checkouts" emptyText="No unresponsive clients." onlySilent />
  </section>`;
}

const SEARCH_FILTERS = [...FILTERS.keys(), "silent"].filter(Boolean);

/** List the available search filters, and point out an unknown one. */
export function SearchHints() {
  const unknown = currentSearch.value.is.find((name) => !SEARCH_FILTERS.includes(name));
  return html`<p class="hints soft">
    ${unknown && html`<span class="wait">Unknown filter “is:${unknown}”. </span>`}Search filters:
    ${SEARCH_FILTERS.map((name) => html` <a href=${viewUrl({ find: `is:${name}` })}>is:${name}</a>,`)} user:NAME, host:NAME
  </p>`;
}

/** The distinct user and host names in the lists `known` that pass `test`, each with its part of the lists. */
function matchingNames(known, test) {
  const lists = Object.entries(known);
  return ["user", "host"].flatMap((field) => {
    const names = new Set(lists.flatMap(([, all]) => all.map(({ client }) => client?.[field])));
    return [...names].filter(test).map((name) => ({
      name,
      filter: { [field]: name },
      select: ({ client }) => client?.[field] === name,
    }));
  });
}

const MatchingServers = ({ all }) =>
  html`<h3>Servers</h3>
    <${ServerList} all=${all} />
    ${all.map(
      ({ name, state, url }) =>
        state === "down" &&
        html`<p class="small">
          Start licraft on ${new URL(url).hostname}, and ${name} will rejoin automatically. The log on that host
          shows why it stopped.
        </p>`,
    )}`;
