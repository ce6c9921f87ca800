// The answer to the one field: people, machines, jobs, servers and rules. Features have their own list.

import { address } from "./address.js";
import { seesNames } from "./api.js";
import { Unread } from "./asked.js";
import { Asks, useAsks } from "./asks.js";
import { ServerList } from "./below.js";
import { Cards } from "./cards.js";
import { deniedToday, denials } from "./denials.js";
import { Denied } from "./denied.js";
import { Holders, useHolders } from "./holders.js";
import { Bookings, Offline, useBookings, useOffline } from "./kept.js";
import { html } from "./library.js";
import { FILTERS, passing } from "./order.js";
import { Person, Stranger } from "./person.js";
import { usePolicy } from "./policy.js";
import { sought } from "./search.js";
import { pool } from "./state.js";
import { useQueue, Waiters } from "./waiting.js";

/** So many users and machines get a sentence each. */
const ANSWERED = 3;

/** With a `field`, "user" or "host", the `search` is a whole name in it. */
export function Found({ search, field }) {
  const small = search.toLowerCase();
  const has = (text) => (field ? text?.toLowerCase() === small : Boolean(text?.toLowerCase().includes(small)));
  const fields = field ? [field] : ["user", "host"];
  const fits = ({ client }) => fields.some((one) => has(client?.[one]));
  const [holders, queue, offline, bookings] = [
    useHolders("", search, { field }),
    useQueue(),
    useOffline(),
    useBookings(),
  ];
  const policy = usePolicy();
  const asks = useAsks().filter((one) => fits(one) || has(one.by));
  const known = {
    holds: holders.found?.authorizations ?? [],
    waits: queue.found?.waiting.filter(fits) ?? [],
    denied: [...deniedToday.value.values()].flat().filter(fits),
    offline: offline.found?.seats.filter(fits) ?? [],
    booked: bookings.found?.bookings.filter(fits) ?? [],
  };
  const servers = pool.value.servers.filter(({ name }) => !field && has(name));
  const lines = (policy.found?.text ?? "").split("\n").map((text, at) => ({ id: at + 1, text }));
  const people = named(Object.values(known).flat(), fields, has);
  const exact = people.filter(({ name }) => name.toLowerCase() === small);
  const answered = exact.length ? exact : people.length <= ANSWERED ? people : [];
  const read =
    denials.value && [holders, queue, offline, bookings].every((one) => one.found && !one.fault);
  const other = servers.length > 0 || passing.value.length > 0;
  const stranger =
    field !== "host" && read && !exact.length && !other && !holders.found.truncated && people.length <= ANSWERED;
  return html`<section class="box found" aria-label="What was found">
    <div aria-live="polite">
      ${stranger && html`<${Stranger} key=${search} name=${search} silent=${queue.found.silent} />`}
      ${field === "host" && read && !people.length && html`<p>No machine called “<bdi>${search}</bdi>” has seats, waits, or was denied of late.</p>`}
      ${answered.map(
        (one) => html`<${Person}
          key=${one.field + one.name}
          ...${one}
          known=${known}
          atLeast=${holders.found?.truncated}
        />`,
      )}
      ${!seesNames() && !other && html`<p>No feature or server has “${search}” in its name. This pool shows no names without a token, not even yours: sign in to find people.</p>`}
    </div>
    <${Asks} title="Asked for" all=${asks} />
    <${Waiters} all=${known.waits} withFeature />
    <${Unread} asked=${queue} what="the queue" quiet />
    <${Denied} all=${known.denied} withFeature />
    <${Offline} asked=${offline} test=${fits} withFeature />
    <${Bookings} asked=${bookings} test=${(one) => fits(one) || has(one.id)} withFeature />
    ${known.holds.length > 0 && html`<h3>${field ? `Seats of ${search}` : `Seats of all with “${search}” in their name, machine or program`}</h3>`}
    ${seesNames() && html`<${Holders} asked=${holders} label="Who was found" />`}
    ${servers.length > 0 && html`<${Servers} all=${servers} />`}
    <${Cards}
      title="In the policy"
      all=${lines.filter(({ text }) => text.toLowerCase().includes(small))}
      card=${({ id, text }) => html`<a href=${address({ page: "policy", lines: id })}>Line ${id}</a>: ${text.trim()}`}
    />
  </section>`;
}

/** The answer to `is:silent`: the programs that have missed heartbeats. */
export function Silent() {
  const { text, field } = sought.value;
  return html`<section class="box found" aria-label="What was found">
    <h3>Silent programs</h3>
    <${Holders} asked=${useHolders("", text, { silent: true, field })} label="Who was found" none="No program is silent." onlySilent />
  </section>`;
}

const TYPED = [...FILTERS.keys(), "silent"].filter(Boolean);

/** The filters that can be typed, and those of the search that are none. */
export function Hints() {
  const unknown = sought.value.is.find((name) => !TYPED.includes(name));
  return html`<p class="hints soft">
    ${unknown && html`<span class="wait">“is:${unknown}” is no filter. </span>`}Filters can be typed:
    ${TYPED.map((name) => html` <a href=${address({ find: `is:${name}` })}>is:${name}</a>,`)} user:NAME, host:NAME
  </p>`;
}

/** The users and machines of some entries whose names pass a test, each once. */
function named(entries, fields, test) {
  return fields.flatMap((field) =>
    [...new Set(entries.map(({ client }) => client?.[field]))]
      .filter(test)
      .map((name) => ({ field, name })),
  );
}

const Servers = ({ all }) =>
  html`<h3>Servers</h3>
    <${ServerList} all=${all} />
    ${all.map(
      ({ name, state, url }) =>
        state === "down" &&
        html`<p class="small">
          Start licraft on ${new URL(url).hostname}, and ${name} joins again by itself. Its log there says why it
          stopped.
        </p>`,
    )}`;
