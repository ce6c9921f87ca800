// Says the result of a usage report in words.

import { count, day, figure, listed } from "./words.js";

const LEAST_DAYS = 7;
const TREND_MONTHS = 6;
const DAY_MS = 86_400_000;
/** The headline names so many features, if their names together are no longer than this. */
const NAMED = 3;
const NAMED_CHARS = 30;

const REASONS = new Map([
  ["no_seats", "No seat was free"],
  ["limit_reached", "A limit of the policy was reached"],
  ["excluded", "The policy excludes this user"],
  ["not_licensed", "The license did not allow it"],
  ["unknown_feature", "The pool has no such feature"],
  ["no_quorum", "The pool had no majority"],
  ["recovering", "The server was starting"],
  ["draining", "The server was being drained"],
  ["overloaded", "The server had too much to do"],
]);

export const why = (reason) => REASONS.get(reason) ?? reason.replaceAll("_", " ");

/** Whether a report is about less than a week: then its denials matter most. */
export const isShort = ({ first, last }) =>
  Date.parse(last) - Date.parse(first) < (LEAST_DAYS - 1) * DAY_MS;

/** Whether the steps of a report are days, not months. */
export const byDay = ({ steps }) => steps[0].length > "2026-11".length;

/** `1 Oct 2026 to 31 Oct 2026`, or the one day. */
export const days = ({ first, last }) =>
  first === last ? day(first) : `${day(first)} to ${day(last)}`;

/** The seats that lacked, where the report does not dare to say how many to buy. */
const lacking = ({ buy, licensed, enough }) =>
  buy === null && licensed !== null ? Math.max(0, enough - licensed) : 0;

/** The features to buy first, then those that lacked seats, the idle ones, and the busiest. */
export const byUrgency = (a, b) =>
  b.buy - a.buy || lacking(b) - lacking(a) || b.idle - a.idle || b.requests - a.requests;

/** The advice on a feature in a few words, and its `kind`, which is a class. */
export function verdict(use) {
  if (use.licensed === null) return { kind: "soft", text: "not licensed" };
  if (use.buy) return { kind: "bad", text: `buy ${figure(use.buy)}${use.growth ? " now" : ""}` };
  if (lacking(use)) return { kind: "bad", text: `${figure(lacking(use))} lacked` };
  if (use.idle) return { kind: "wait", text: `${figure(use.idle)} idle` };
  return { kind: "soft", text: !use.wanted ? "not used" : use.buy === null ? "enough so far" : "enough" };
}

/** The first sentences of the view: `bad` needs action. The features come by urgency. */
export function headline(sheet, features) {
  if (!sheet.steps.length) return { rest: "There are no figures for this time." };
  if (isShort(sheet)) return denials(sheet.denials);
  const toBuy = features.filter((use) => use.buy);
  const short = features.filter(lacking);
  const toPlan = looksAhead(sheet) ? features.filter(ahead) : [];
  const idle = features.filter((use) => use.idle && !use.buy && !lacking(use) && !toPlan.includes(use));
  const verb = idle.length === 1 && idle[0].idle === 1 ? "is" : "are";
  const rest = idle.length ? `${some(idle, (use) => figure(use.idle))} ${verb} idle.` : "";
  if (toPlan.some((use) => use.growth)) {
    const bad = `For next year, buy ${some(toPlan, (use) => `${figure(ahead(use))} more`)}.`;
    const seats = toBuy.reduce((sum, use) => sum + use.buy, 0);
    const now = `${seats ? figure(seats) : "None"} of them ${seats > 1 ? "are" : "is"} needed now.`;
    return { bad, rest: `${now} ${rest}`.trim() };
  }
  if (toBuy.length) return { bad: `Buy ${some(toBuy, (use) => `${figure(use.buy)} more`)}.`, rest };
  if (short.length) {
    const bad = `People wanted ${some(short, (use) => `${figure(lacking(use))} more`)}.`;
    return { bad, rest: `Too little is known to say how many to buy. ${rest}`.trim() };
  }
  if (byDay(sheet) && isShort({ first: sheet.steps[0], last: sheet.last })) {
    return { rest: "Less than a week is known: too little to say how many seats are enough." };
  }
  return { rest: `Nothing to buy. ${rest}`.trim() };
}

/** Whether a report has the months for an outlook. */
export const looksAhead = (sheet) => sheet.steps.length >= TREND_MONTHS && !byDay(sheet);

/** The seats for next year; null if too little is known. */
export const nextYear = (use) => (use.buy === null || use.licensed === null ? null : use.enough + use.growth);

/** The seats to buy for next year, with those that are needed now. */
const ahead = (use) => Math.max(0, nextYear(use) - use.licensed);

/** The seats for next year; empty if too few months are shown to tell. */
export function outlook(sheet, features) {
  if (!looksAhead(sheet)) return "";
  const licensed = features.filter((use) => use.licensed !== null);
  const known = licensed.filter((use) => nextYear(use) !== null);
  const few = licensed.filter((use) => nextYear(use) === null && use.wanted);
  return [
    known.length && `If demand goes on as it did, you need ${some(known, (use) => figure(nextYear(use)))}.`,
    few.length && `Enough so far, with too few requests for a forecast: ${some(few, (use) => figure(use.enough))}.`,
  ]
    .filter(Boolean)
    .join(" ");
}

/** `5 more cad and 2 more sim`; of many the first ones. */
function some(features, amount) {
  const named = features.slice(0, features.length > NAMED ? NAMED - 1 : NAMED);
  while (named.length > 1 && named.map((use) => use.feature).join("").length > NAMED_CHARS) named.pop();
  const parts = named.map((use) => `${amount(use)} ${use.feature}`);
  const others = features.length - named.length;
  return listed(others ? [...parts, `seats of ${count(others, "other feature")}`] : parts);
}

function denials({ total }) {
  if (!total) return { rest: "No request was denied." };
  return { bad: `${count(total, "request was", "requests were")} denied.` };
}
