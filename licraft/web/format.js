// Formats numbers, lists, durations and dates for display.

import { now } from "./clock.js";

const DAY_MS = 86_400_000;
const NUMBERS = new Intl.NumberFormat("en");

/** Format a number with thousands separators: `1,200`. */
export const formatNumber = (number) => NUMBERS.format(number);

/** Format a number with its singular or plural noun: `1 seat`, `3 seats`. */
export const formatCount = (number, singular, plural = `${singular}s`) =>
  `${formatNumber(number)} ${number === 1 ? singular : plural}`;

/** Format a fraction as a percentage, without the sign: 0.855 becomes `85.5`. */
export const formatPercent = (fraction) => String(Number((100 * fraction).toFixed(4)));

const ORDINALS = new Intl.PluralRules("en", { type: "ordinal" });

/** Format an ordinal number: `2nd`. */
export const ordinal = (number) =>
  formatNumber(number) + ({ one: "st", two: "nd", few: "rd" }[ORDINALS.select(number)] ?? "th");

/** Capitalize the first letter. */
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** Format a list as `a, b and c`. Beyond `most` items, the rest are summarized as `N others`. */
export function formatList(names, most = 3) {
  const shown =
    names.length > most
      ? [...names.slice(0, most - 1), `${names.length - most + 1} others`]
      : names;
  return shown.length > 1
    ? `${shown.slice(0, -1).join(", ")} and ${shown.at(-1)}`
    : (shown[0] ?? "");
}

/** Format a duration in its largest unit: `4 min`. */
export function formatDuration(seconds) {
  const minutes = Math.round(seconds / 60);
  if (seconds < 60) return `${Math.max(0, Math.round(seconds))} s`;
  if (minutes < 60) return `${minutes} min`;
  if (minutes < 48 * 60) return `${Math.round(minutes / 60)} h`;
  return `${Math.round(minutes / 1440)} days`;
}

export const isToday = (time) => new Date(time).toDateString() === new Date(now()).toDateString();

const timeFormat = (more) =>
  new Intl.DateTimeFormat("en-GB", {
    hour: "2-digit",
    minute: "2-digit",
    hourCycle: "h23",
    ...more,
  });

/** Cached, because creating a formatter is much slower than using one. */
const TIME_FORMATS = {
  second: timeFormat({ second: "2-digit" }),
  minute: timeFormat(),
  day: timeFormat({ day: "numeric", month: "short" }),
  year: timeFormat({ day: "numeric", month: "short", year: "numeric" }),
};

/** Format a timestamp in local time, with the date unless it is today. Without one, format the current time. */
export function formatTime(time = now(), { seconds = false, withYear = false } = {}) {
  if (!(new Date(time) >= DAY_MS)) return "an unknown time"; // Null, empty, or the Unix epoch.
  const today = isToday(time) && !withYear;
  const form = today ? (seconds ? "second" : "minute") : withYear ? "year" : "day";
  return TIME_FORMATS[form].format(new Date(time));
}

/** Format an ISO date: `2027-12-31` becomes `31 Dec 2027`. */
export function formatDate(text) {
  const form = { day: "numeric", month: "short", year: "numeric", timeZone: "UTC" };
  return new Date(text).toLocaleDateString("en-GB", form);
}

/** Format a license's last day. It expires at midnight UTC, so time zones west of UTC also get the hour. */
export function formatExpiry(text) {
  const end = new Date(Date.parse(text) + DAY_MS);
  const hour = end.toLocaleTimeString("en-GB", { timeStyle: "short" });
  return end.getTimezoneOffset() > 0 ? `${formatDate(text)} at ${hour}` : formatDate(text);
}

/** Rewrite the ISO dates in a server message in the web UI's date format. */
export const formatDatesIn = (text) => text.replace(/(?<= )\d{4}-\d\d-\d\d(?![\w-])/g, formatDate);

/** Rewrite the ISO times in a server message in the local time zone. */
export const formatTimesIn = (text) => text.replace(/\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ/g, (time) => formatTime(time));

/** Replace the backticks in a server message with quotation marks. */
export const formatQuotesIn = (text) => text.replace(/`([^`]*)`/g, "“$1”");

/** The total number of seats in some checkouts. */
export const totalSeats = (all) => all.reduce((sum, singular) => sum + singular.count, 0);
