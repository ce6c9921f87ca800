// Takes seats back: one checkout, or all of a person or a machine.

import { ask, Refused } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { Change, open } from "./dialog.js";
import { html, useState } from "./library.js";
import { competes } from "./wait-reasons.js";
import { count, listed, seatsOf } from "./words.js";

/** End a checkout; returns false if it was over before. */
async function revoke(id) {
  try {
    await ask(`v1/authorizations/${encodeURIComponent(id)}`, { method: "DELETE" });
    return true;
  } catch (fault) {
    if (fault instanceof Refused && fault.code === "not_found") return false;
    throw fault;
  }
}

/** `3 of cad and 2 of sim`. */
export const byFeature = (all) =>
  listed(
    [...Map.groupBy(all, (one) => one.feature)].map(
      ([name, some]) => `${seatsOf(some)} of ${name}`,
    ),
    5,
  );

export function askToRevoke({ id, client, feature, count: seats }) {
  const who = client.user || "this program";
  const what = `${count(seats, "seat")} of ${feature}`;
  const act = async () => {
    const queue = await ask(`v1/queue?${new URLSearchParams({ feature })}`);
    if (!(await revoke(id))) return { said: `${who} has given it back already.` };
    const next = queue.waiting.find(competes)?.client.user;
    return { said: `Took ${what} back from ${who}.${next ? ` Next for a seat: ${next}.` : ""}` };
  };
  open(
    () => html`<${Change} title=${`Take ${what} back from ${who}?`} does="Take back" harm act=${act}>
      <p>
        ${client.app || "The program"}${client.host && ` on ${client.host}`} learns of it at its next
        heartbeat, and may end without saving. Who waits gets the ${seats > 1 ? "seats" : "seat"} at once.
      </p>
    <//>`,
  );
}

/** End all checkouts whose client has this `name` in its `field`: "user" or "host". */
export const askToRevokeAll = (field, name) =>
  open(() => html`<${All} field=${field} name=${name} />`);

function All({ field, name }) {
  const asked = useAsked(`v1/authorizations?${new URLSearchParams({ search: name })}`, () => false);
  const [left, setLeft] = useState(0);
  const all = asked.found?.authorizations.filter((one) => one.client[field] === name) ?? [];
  const act = async () => {
    const taken = [];
    try {
      for (const [at, one] of all.entries()) {
        setLeft(all.length - at);
        if (await revoke(one.id)) taken.push(one);
      }
    } finally {
      setLeft(0);
    }
    if (!taken.length) return { said: `${name} has given them back already.` };
    return {
      said: `Took ${count(seatsOf(taken), "seat")} back from ${name}: ${byFeature(taken)}.`,
    };
  };
  const does = all.length > 0 && `Take ${count(seatsOf(all), "seat")} back`;
  return html`<${Change} title=${`Take all seats back from ${name}?`} does=${does} harm act=${act}>
    <${Unread} asked=${asked} what="the seats" />
    ${asked.found && !does && html`<p>${name} has no seats any more.</p>`}
    ${
      does &&
      html`<p>
        ${byFeature(all)}. The programs learn of it at their next heartbeat, and may end without saving.
      </p>`
    }
    <p class="soft" role="status">${left > 0 && `${count(left, "checkout")} to go…`}</p>
  <//>`;
}
