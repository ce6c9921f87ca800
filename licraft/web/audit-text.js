// Describes audit records using their structured `change` field. Records from earlier releases do not have
// that field, and are shown as stored.

import { roleLabel } from "./api.js";
import { capitalize, formatCount, formatList } from "./format.js";
import { unitOf } from "./state.js";

const SETTINGS = {
  ttl_s: "the checkout TTL",
  grace_s: "the grace period of jobs",
  shown_as: "the pool's name",
  contacts: "the contacts",
  public: "guest access",
  public_names: "guest access to names",
  muted: "the notification topics",
  mail_to: "the email recipients",
  backup_interval_s: "the backup interval",
};

const formatSeats = (number, feature) => `${formatCount(Math.abs(number), unitOf(feature))} of ${feature}`;
/** Turn the log's notation for maps, lists and fields, such as `alpha:9^beta:1`, into `alpha 9, beta 1`. */
const withoutNotation = (stored) =>
  stored.replace(/_s=([\d.]+)/g, " $1 s").replace(/\^:?|\+/g, ", ").replace(/=|:(?!\d\d(:|Z))/g, " ").trim();

function describeSettings({ settings = "" }) {
  const named = settings.split(",").flatMap((name) => SETTINGS[name] ?? []);
  return `set ${formatList(named, Infinity) || "the pool's settings"}`;
}

/** For each action, a function that describes it. The result is falsy if parameters are missing. */
const ACTIONS = {
  install_license: ({ sequence, codes, rollback_to: to }) => sequence && `${to ? `rolled back to license file ${to}, as` : "installed license"} file ${sequence} with ${formatCount(Number(codes), "code")}`,
  install_policy: ({ number }) => number && `installed policy ${number}`,
  sync_ldap_groups: ({ accepted }) => (accepted ? `accepted the removals from the LDAP groups ${withoutNotation(accepted)}` : "synchronized the LDAP groups"),
  set_pool: describeSettings,
  add_administrator: ({ name, role }) => name && `created a token for ${name} (${roleLabel(role)})`,
  remove_administrator: ({ name }) => name && `revoked the token of ${name}`,
  assign_user: ({ feature, user }) => user && `added ${user} to the named users of ${feature}`,
  remove_user: ({ feature, user }) => user && `removed ${user} from the named users of ${feature}`,
  remove_authorization: ({ count: number, feature, holder }) =>
    holder ? `revoked ${formatSeats(number, feature)} from ${holder}` : "revoked a checkout of an unknown holder",
  serve_first: ({ feature, holder }) => holder && `moved ${holder} to the front of the queue for ${feature}`,
  end_kept: ({ id, feature }) => id && `wrote off the offline seats ${id} of ${feature}`,
  end_booking: ({ job }) => job && `ended the booking of job ${job}`,
  drain: ({ server, on }) => server && `${on === "True" ? "drained" : "undrained"} ${server}`,
  signal_server: ({ server, signal }) =>
    ({ reload: `reloaded the files of ${server}`, restart: `restarted ${server}`, stop: `shut down ${server}` })[signal],
  prefer_leader: ({ server }) => server && `made ${server} the leader`,
  set_leader_priority: ({ servers }) => servers && `set the leader priority to ${withoutNotation(servers)}`,
  record_backup: () => "backed up the pool",
  add_server: ({ server }) => server && `added the server ${server}`,
  remove_server: ({ server }) => server && `removed the server ${server}`,
  set_distribution: ({ feature, distribution }) =>
    feature && (distribution ? `distributed ${feature}: ${withoutNotation(distribution)}` : `cleared the distribution of ${feature}`),
  add_allocations: ({ feature, count: number, server }) =>
    feature &&
    (number < 0 ? `retired ${formatSeats(number, feature)}` : `put ${formatSeats(number, feature)} into service`) +
      (server ? ` on ${server}` : ""),
  set_borrowing: ({ feature }) => feature && `set the borrowing limits for ${feature}`,
  add_site: ({ site }) => site && `added the site ${site}`,
  set_site_limits: ({ site }) => site && `changed the limits of the site ${site}`,
  revoke_site: ({ site }) => site && `revoked the credential of the site ${site}`,
  write_off_site: ({ site, earlier }) => site && `wrote off ${earlier ? "the earlier pool of " : ""}the site ${site}`,
  remove_site: ({ site }) => site && `removed the site ${site}`,
  leave_parent: () => "began to leave the parent pool",
  join_parent: ({ site, parent }) => parent && `joined the parent pool ${parent} as the site ${site}`,
  set_clock: () => "set the pool's clock back",
  restore_pool: ({ pool }) => pool && `restored a backup of the pool ${pool}`,
};

const describe = (change) => change && ACTIONS[change.action]?.(change.params ?? {});

export const actionText = ({ change, what }) => capitalize(describe(change) || withoutNotation(what));

/** Who made a change: the user's name and the kind of token, without the token's fingerprint. */
export function actorText({ change, who }) {
  if (!change) return who;
  const { user = "", role } = change;
  if (!role) return user;
  return user ? `${user} (${role} token)` : `${role} token`;
}

/** Fields that are not shown: digests, internal flags, and values that the action's description already contains. */
const HIDDEN_FIELDS = ["sha256", "license", "codes", "policy", "role", "changing"];
const LABELS = { entitled: "licensed", commuters: "offline or booked", free: "in the free pool" };
const FLAG_VALUES = new Map([["True", "yes"], ["False", "no"]]);

function formatValue({ name, value }) {
  if (["contact", "shown_as"].includes(name)) return value; // Free text.
  if (name === "mail_to") return value.replace(/(@[^+]*)\+/g, "$1, ");
  return FLAG_VALUES.get(value) ?? withoutNotation(name === "muted" ? value.replaceAll("_", " ") : value);
}

/** Format the state that a record stores; `when` is "before" or "after". */
export function stateText(record, when) {
  if (!record.change) return withoutNotation(record[when]);
  return (record.change[when] ?? [])
    .filter(({ name, value }) => value && !HIDDEN_FIELDS.includes(name))
    .map(({ name, feature, value }) => [LABELS[name] ?? name.replaceAll("_", " "), feature, formatValue({ name, value })].filter(Boolean).join(" "))
    .join("; ");
}

export function outcomeText({ change, outcome: stored }) {
  if (!change) return stored;
  const { effect, code } = change;
  if (code) return `${effect}: ${code.replaceAll("_", " ")}`;
  return ["none", "stale"].includes(effect) ? "no effect" : effect;
}

/** The text for an event: the description of its audit record if it has one, otherwise its own text. */
export function eventText(event) {
  const did = describe(event.change);
  if (!did) return event.change ? withoutNotation(event.text) : event.text || event.kind;
  return `${actorText(event)} ${did}${event.change.effect === "done" ? "" : ` (${outcomeText(event)})`}`;
}
