// Products and units. A product is a feature that is paid with the seats, or units, of a counted feature.
// In a checkout, request or event of a product, `feature` and `count` are the units, and `product` is
// what the application asked for.

import { formatCount, formatList, formatNumber, totalSeats } from "./format.js";
import { unitOf } from "./state.js";

/** The feature and count that the application asked for. */
export const requested = (item) => item.product ?? item;

/** Whether `name` is an item's counted feature or its product. */
export const isAbout = (item, name) => item.feature === name || item.product?.feature === name;

/** Format an item's units: `25 units`. Events omit a count of 0. */
export const formatUnits = ({ feature, count = 0 }) => (feature === "units" ? formatCount(count, "unit") : `${formatNumber(count)} ${feature}`);

/**
 * Return a suffix such as ` (25 units)` for a product, and otherwise "". A request that is held up by a cap
 * has a `reason` and a count of 0, which is not its price.
 */
export const unitsSuffix = (item) => (item.product && (item.count || !item.reason) ? ` (${formatUnits(item)})` : "");

/** Format an item as `2 seats of cad` or `2 seats of sim (50 units)`. Only a product always has its name. */
export function describeSeats(item, withFeature = true) {
  const { feature, count } = requested(item);
  const unit = unitOf(feature);
  const named = (withFeature || item.product) && feature !== `${unit}s`;
  return formatCount(count, unit) + (named ? ` of ${feature}` : "") + unitsSuffix(item);
}

/** The version and options that a holder counts toward, or that a request needs. */
export const formatEdition = ({ version, options = [] }) => [version, ...options].filter(Boolean).join(" ");

/** Return a suffix such as ` (edition=pro)` for a request that needs particular seats. */
export const needsSuffix = (item) => formatEdition(item) && ` (${formatEdition(item)})`;

/** Format seat counts per feature, such as `3 of cad and 2 of sim (50 units)`. */
export const formatSeatsByFeature = (all) =>
  formatList(
    [...Map.groupBy(all, (item) => requested(item).feature)].map(([name, some]) => {
      const paid = formatTotalUnits(some);
      return `${totalRequested(some)} of ${name}${paid && ` (${paid})`}`;
    }),
    5,
  );

/** The total number of seats that some applications asked for. */
export const totalRequested = (all) => all.reduce((sum, item) => sum + requested(item).count, 0);

/** Format what some applications asked for: `3 seats`, or `3 seats and 5 units` if some took units directly. */
export const formatRequested = (all) =>
  formatList([...Map.groupBy(all, (item) => unitOf(requested(item).feature))].map(([unit, some]) => formatCount(totalRequested(some), unit)));

/** Format the units that some items hold, such as `75 units and 1 pro`, or "" if none is for a product. */
export const formatTotalUnits = (all) =>
  formatList(
    [...Map.groupBy(all, (item) => item.feature)]
      .filter(([, some]) => some.some((item) => item.product))
      .map(([feature, some]) => formatUnits({ feature, count: totalSeats(some) })),
  );

/** Format a price: `25 units per seat`, or `5 units for 1 seat, 8 for up to 4, 12 for up to 9`. */
export function formatPrice({ price, paid_with: feature }) {
  if (!price.includes(":")) return `${formatUnits({ feature, count: Number(price) })} per seat`;
  const [[most, count], ...rest] = price.split(",").map((step) => step.split(":").map(Number));
  const first = `${formatUnits({ feature, count })} for ${most > 1 ? "up to " : ""}${formatCount(most, "seat")}`;
  return [first, ...rest.map(([seats, units]) => `${formatNumber(units)} for up to ${formatNumber(seats)}`)].join(", ");
}

/** List the terms of a price besides its amount. `level` is a list of client attributes. */
export const priceTerms = ({ cap, level = [], add_up: addUp }) =>
  [
    Number.isInteger(cap) && `at most ${formatCount(cap, "seat")} at once`,
    level.length > 0 && `leveled per ${formatList(level, 9)}${addUp ? ", with seats added up" : ""}`,
  ].filter(Boolean);

/** Describe a license code: `5 seats of cad`, or for a price code `sim at 25 units per seat`. */
export function describeCode(code, withFeature = true) {
  if (code.cancels) return withFeature ? `the cancellation of code ${code.cancels} for ${code.feature}` : `Cancellation of code ${code.cancels}`;
  if (code.named_users) {
    const seats = code.uncounted ? "" : ` sharing ${formatCount(code.count, "seat")}`;
    return `${formatCount(code.named_users, "named user")}${seats}${withFeature ? ` of ${code.feature}` : ""}`;
  }
  if (code.uncounted) return withFeature ? `uncounted seats of ${code.feature}` : "Uncounted seats";
  return code.paid_with ? `${code.feature} at ${formatPrice(code)}` : describeSeats(code, withFeature);
}
