// Says the records of the audit in words. Their texts never change: see `licraft/core/rules/audited.py`.

import { count, listed, sentence } from "./words.js";

const ORDERS = { reload: "had $1 reread its files", restart: "restarted $1", stop: "shut $1 down" };

const SETTINGS = {
  ttl_s: "the time to live",
  shown_as: "the pool's name",
  contacts: "whom to ask",
  public: "the view for guests",
  public_names: "the names for guests",
  muted: "the topics of notices",
  mail_to: "the addresses for notices",
};

const shares = (text) => listed(text.replaceAll(":", " ").split("^"), Infinity);

function settings(_, fields) {
  const named = Object.keys(SETTINGS).filter((name) => fields.includes(` ${name}=`));
  return `set ${listed(named.map((name) => SETTINGS[name]), Infinity) || "the pool's settings"}`;
}

function retired(_, feature, number, server) {
  const seats = `${count(Math.abs(number), "seat")} of ${feature}`;
  return (number < 0 ? `retired ${seats}` : `put ${seats} into service`) + (server ? ` at ${server}` : "");
}

/** Each command as the audit has it, and its words. */
const WORDS = [
  [/^install license license=number (\d+) of (\d+) codes.*/s, (_, file, codes) => `installed license file ${file} with ${count(Number(codes), "code")}`],
  [/^install policy policy=number (\d+).*/s, "installed policy $1"],
  [/^set pool(.*)/s, settings],
  [/^add administrator name=(.*) role=(\w+).*/s, "made a token for $1, who $2"],
  [/^remove administrator name=(.*)/s, "withdrew the token of $1"],
  [/^remove authorization id=.* holder=(\d+) of (.*?), (.*)/s, (_, seats, feature, who) => `took ${count(Number(seats), "seat")} of ${feature} back from ${who}`],
  [/^remove authorization id=.*/s, "took back a checkout whose holder is not known"],
  [/^serve first id=.* who=(\d+) of (.*?), (.*)/s, "put $3 first in the queue for $2"],
  [/^end kept id=(.*) feature=(.*) why=written off$/s, "wrote off the offline seats $1 of $2"],
  [/^end booking job=(.*) why=.*/s, "ended the booking of job $1"],
  [/^drain server=(\S+) on=True$/, "drained $1"],
  [/^drain server=(\S+) on=False$/, "undrained $1"],
  ...Object.entries(ORDERS).map(([to, words]) => [new RegExp(`^signal server server=(\\S+) to=${to}$`), words]),
  [/^prefer leader server=(\S+)$/, "had $1 lead"],
  [/^add server member=\(name=(\S+).*/s, "added the server $1"],
  [/^remove server server=(\S+)$/, "removed the server $1"],
  [/^set distribution feature=(.*) target=(.*)/s, (_, feature, target) => `distributed ${feature}: ${shares(target)}`],
  [/^set distribution feature=(.*)/s, "ended the distribution of $1"],
  [/^add allocations feature=(.*) count=(-?\d+)(?: to=(\S+))?$/s, retired],
  [/^set borrowing feature=(.*?)(?: server=\S+)? limits=.*/s, "set the limits of borrowing for $1"],
  [/^set clock .*/s, "set the pool's clock back"],
  [/^restore pool saved=(\S+) .*/s, "restored the saved pool $1"],
];

/** The `what` of a record in words; as it is if this release has none. */
function did(what) {
  const [form, words] = WORDS.find(([one]) => one.test(what)) ?? [];
  return form ? what.replace(form, words) : what;
}

export const change = (what) => sentence(did(what));

/** A person's name, else the kind of token: without the token's fingerprint. */
export function person(who) {
  const [, token, typed] = /^(admin|client) [0-9a-f]{8}(?: \((.*)\))?$/s.exec(who) ?? [];
  if (token) return typed ? `${typed} (${token} token)` : `${token} token`;
  return who.replace(/ \((administers|reads) [0-9a-f]{8}\)$/, "");
}

/** The `before` or `after` of a record without digests, empty parts, and the parts that `change` names. */
export const state = (text) =>
  text
    .split(", ")
    .filter((part) => !/^(sha256 \w+|license \d+|codes \d+|policy number .*|role \w+|.* -)$/.test(part))
    .join(", ")
    .replace(/\bcommuters (\d+)/, "offline or booked $1")
    .replace(/\bfree (\d+)/, "in the free pool $1");

export const outcome = (text) =>
  ({ none: "no effect", stale: "no effect" })[text] ?? text.replace(" ", ": ").replaceAll("_", " ");

const TOLD = /^(.*?): ((?:install|set|add|remove|serve|end|drain|signal|prefer|restore) .*) \(([a-z_ ]+)\)$/s;

/** The text of an event in words, if it is that of a record. */
export const told = (text) =>
  text.replace(TOLD, (_, who, what, end) => `${person(who)} ${did(what)}${end === "done" ? "" : ` (${outcome(end)})`}`);
