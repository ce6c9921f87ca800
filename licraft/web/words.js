// Says numbers and times as people do.

import { now } from "./clock.js";

const DAY_MS = 86_400_000;
const NUMBERS = new Intl.NumberFormat("en");
const SMALL = ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];

/** `1,200` for 1200. */
export const figure = (number) => NUMBERS.format(number);

/** `3 seats`, `1 seat`. */
export const count = (number, one, many = `${one}s`) =>
  `${figure(number)} ${number === 1 ? one : many}`;

/** `three` for 3, `12` for 12. */
export const spelled = (number) => SMALL[number] ?? figure(number);

const ORDINALS = new Intl.PluralRules("en", { type: "ordinal" });

/** `2nd` for 2. */
export const ordinal = (number) =>
  figure(number) + ({ one: "st", two: "nd", few: "rd" }[ORDINALS.select(number)] ?? "th");

/** `Three seats are free` of `three seats are free`. */
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** `a, b and c`; of many the first ones. */
export function listed(names, most = 3) {
  const shown =
    names.length > most
      ? [...names.slice(0, most - 1), `${names.length - most + 1} others`]
      : names;
  return shown.length > 1
    ? `${shown.slice(0, -1).join(", ")} and ${shown.at(-1)}`
    : (shown[0] ?? "");
}

/** A span of time in its greatest unit: `4 min`. */
export function span(seconds) {
  const minutes = Math.round(seconds / 60);
  if (seconds < 60) return `${Math.max(0, Math.round(seconds))} s`;
  if (minutes < 60) return `${minutes} min`;
  if (minutes < 48 * 60) return `${Math.round(minutes / 60)} h`;
  return `${Math.round(minutes / 1440)} days`;
}

export const isToday = (time) => new Date(time).toDateString() === new Date(now()).toDateString();

const clock = (more) =>
  new Intl.DateTimeFormat("en-GB", {
    hour: "2-digit",
    minute: "2-digit",
    hourCycle: "h23",
    ...more,
  });

/** Making a format takes far longer than using one. */
const MOMENTS = {
  second: clock({ second: "2-digit" }),
  minute: clock(),
  day: clock({ day: "numeric", month: "short" }),
  year: clock({ day: "numeric", month: "short", year: "numeric" }),
};

/** A moment as the clock on the wall shows it; with the day if that is another one. */
export function moment(time = now(), { seconds = false, withYear = false } = {}) {
  const today = isToday(time) && !withYear;
  const form = today ? (seconds ? "second" : "minute") : withYear ? "year" : "day";
  return MOMENTS[form].format(new Date(time));
}

/** `31 Dec 2027` of `2027-12-31`. */
export function day(text) {
  const form = { day: "numeric", month: "short", year: "numeric", timeZone: "UTC" };
  return new Date(text).toLocaleDateString("en-GB", form);
}

/** The last day of a license. It ends at midnight UTC: where that is earlier, the hour is named. */
export function lastDay(text) {
  const end = new Date(Date.parse(text) + DAY_MS);
  const hour = end.toLocaleTimeString("en-GB", { timeStyle: "short" });
  return end.getTimezoneOffset() > 0 ? `${day(text)} at ${hour}` : day(text);
}

/** A server's sentence with its dates written like those of the page. */
export const dated = (text) => text.replace(/(?<= )\d{4}-\d\d-\d\d(?![\w-])/g, day);

/** A server's sentence with quotation marks in place of its backticks. */
export const quoted = (text) => text.replace(/`([^`]*)`/g, "“$1”");

/** The seats of some checkouts together. */
export const seatsOf = (all) => all.reduce((sum, one) => sum + one.count, 0);
