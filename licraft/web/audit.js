// Describes audit records from their structured `change`. Servers of earlier releases send none:
// their records are shown as they are stored.

import { count, listed, sentence } from "./words.js";

const SETTINGS = {
  ttl_s: "the time to live",
  shown_as: "the pool's name",
  contacts: "whom to ask",
  public: "the view for guests",
  public_names: "the names for guests",
  muted: "the topics of notices",
  mail_to: "the addresses for notices",
};

const seats = (number, feature) => `${count(Math.abs(number), "seat")} of ${feature}`;
const shares = (distribution) => listed(distribution.replaceAll(":", " ").split("^"), Infinity);

function setPool({ settings = "" }) {
  const named = settings.split(",").flatMap((name) => SETTINGS[name] ?? []);
  return `set ${listed(named, Infinity) || "the pool's settings"}`;
}

/** A description of each action, from its parameters. It is falsy if they are missing. */
const ACTIONS = {
  install_license: ({ sequence, codes }) => sequence && `installed license file ${sequence} with ${count(Number(codes), "code")}`,
  install_policy: ({ number }) => number && `installed policy ${number}`,
  set_pool: setPool,
  add_administrator: ({ name, role }) => name && `made a token for ${name}, who ${role}`,
  remove_administrator: ({ name }) => name && `withdrew the token of ${name}`,
  remove_authorization: ({ count: number, feature, holder }) =>
    holder ? `took ${seats(number, feature)} back from ${holder}` : "took back a checkout whose holder is not known",
  serve_first: ({ feature, holder }) => holder && `put ${holder} first in the queue for ${feature}`,
  end_kept: ({ id, feature }) => id && `wrote off the offline seats ${id} of ${feature}`,
  end_booking: ({ job }) => job && `ended the booking of job ${job}`,
  drain: ({ server, on }) => server && `${on === "True" ? "drained" : "undrained"} ${server}`,
  signal_server: ({ server, signal }) =>
    ({ reload: `had ${server} reread its files`, restart: `restarted ${server}`, stop: `shut ${server} down` })[signal],
  prefer_leader: ({ server }) => server && `had ${server} lead`,
  add_server: ({ server }) => server && `added the server ${server}`,
  remove_server: ({ server }) => server && `removed the server ${server}`,
  set_distribution: ({ feature, distribution }) =>
    feature && (distribution ? `distributed ${feature}: ${shares(distribution)}` : `ended the distribution of ${feature}`),
  add_allocations: ({ feature, count: number, server }) =>
    feature &&
    (number < 0 ? `retired ${seats(number, feature)}` : `put ${seats(number, feature)} into service`) +
      (server ? ` at ${server}` : ""),
  set_borrowing: ({ feature }) => feature && `set the limits of borrowing for ${feature}`,
  set_clock: () => "set the pool's clock back",
  restore_pool: ({ pool }) => pool && `restored the saved pool ${pool}`,
};

const describe = (change) => change && ACTIONS[change.action]?.(change.params ?? {});

export const action = ({ change, what }) => sentence(describe(change) || what);

/** A person's name, else the kind of token: without the token's fingerprint. */
export function person({ change, who }) {
  if (!change) return who;
  const { user = "", role } = change;
  if (!role) return user;
  return user ? `${user} (${role} token)` : `${role} token`;
}

/** Digests, and values that the description of the action already has. */
const HIDDEN = ["sha256", "license", "codes", "policy", "role"];
const LABELS = { commuters: "offline or booked", free: "in the free pool" };

/** The values of a record `when` is "before" or "after". */
export function state(record, when) {
  if (!record.change) return record[when];
  return (record.change[when] ?? [])
    .filter(({ name, value }) => value && !HIDDEN.includes(name))
    .map(({ name, feature, value }) => [LABELS[name] ?? name.replaceAll("_", " "), feature, value].filter(Boolean).join(" "))
    .join(", ");
}

export function outcome({ change, outcome: stored }) {
  if (!change) return stored;
  const { effect, code } = change;
  if (code) return `${effect}: ${code.replaceAll("_", " ")}`;
  return ["none", "stale"].includes(effect) ? "no effect" : effect;
}

/** The description of an event that reports an audit record; the text of any other event. */
export function eventText(event) {
  const did = describe(event.change);
  if (!did) return event.text || event.kind;
  return `${person(event)} ${did}${event.change.effect === "done" ? "" : ` (${outcome(event)})`}`;
}
