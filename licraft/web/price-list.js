// The prices of products, and how many units each product uses.

import { capitalize, formatCount, formatExpiry, formatNumber } from "./format.js";
import { html } from "./library.js";
import { useResource } from "./polling.js";
import { formatPrice, formatUnits, priceTerms } from "./products.js";
import { viewUrl } from "./router.js";
import { freeSeats } from "./seat-counts.js";
import { feature, pricesOf, productNames } from "./state.js";

const MAX_SEARCH_RESULTS = 5;

/** The terms of a price, its versions, and its expiration or the reason why it is not valid. */
function PriceNotes({ product }) {
  const { version, expires, status } = product;
  const notes = [...priceTerms(product), version && `up to version ${version}`, status === "valid" && expires && `until ${formatExpiry(expires)}`];
  const text = capitalize(notes.filter(Boolean).join("; "));
  return html`${text && html`<small class="soft">${text}</small>`}
    ${status !== "valid" && html`<small class="bad">${status.replaceAll("_", " ")}</small>`}`;
}

const countSeats = (product) => product.in_use + (product.in_use_at_sites ?? 0);
const countUnits = (product) => product.units + (product.units_at_sites ?? 0);

/** The breakdown of a counted feature's use. The rows add up to its units that are in use or booked. */
export function ProductTable({ seats, selected }) {
  if (!seats.products?.length) return null;
  const direct = seats.counts.taken - seats.counts.at_sites - seats.products.reduce((sum, product) => sum + product.units, 0);
  return html`<div class="products">
    <h3>Products paid with ${seats.feature}</h3>
    <div tabindex="0" role="region" aria-label=${`Products paid with ${seats.feature}`}>
      <table>
        <thead>
          <tr><th>Product</th><th>Price</th><th class="number">Seats</th><th class="number">Units</th></tr>
        </thead>
        <tbody>
          ${seats.products.map(
            (product) => html`<tr key=${product.name}>
              <td class="wraps">
                <a href=${viewUrl({ feature: product.name })} aria-current=${product.name === selected ? "true" : undefined}>${product.name}</a>
              </td>
              <td class="wraps what">${product.price && formatPrice(product)}<${PriceNotes} product=${product} /></td>
              <td class="number">${formatNumber(countSeats(product))}</td>
              <td class="number">${formatNumber(countUnits(product))}</td>
            </tr>`,
          )}
          ${direct > 0 && html`<tr><td class="soft wraps" colspan="3">Not used for a product</td><td class="number">${formatNumber(direct)}</td></tr>`}
        </tbody>
      </table>
    </div>
  </div>`;
}

/** What a feature costs when its own seats are all in use. */
export const OtherPrices = ({ seats }) =>
  seats.prices?.length > 0 &&
  html`<h3>Price when no seat is free</h3>
    <${Prices} all=${seats.prices} />`;

/** List the prices of one product, each with the units that are free. */
const Prices = ({ all }) =>
  html`<ul class="codes">
    ${all.map((product) => {
      const units = feature(product.paid_with).value;
      const free = units?.uncounted
        ? "no limit"
        : `${formatUnits({ feature: product.paid_with, count: units ? freeSeats(units) : 0 })} free`;
      const atSites = product.in_use_at_sites ? ` (${formatNumber(product.in_use_at_sites)} at sites)` : "";
      const used = `${formatCount(countSeats(product), "seat")} in use${atSites} for ${formatUnits({ feature: product.paid_with, count: countUnits(product) })}`;
      return html`<li>
        ${product.price && `${formatPrice(product)}. `}${used}, <a href=${viewUrl({ feature: product.paid_with })}>${free}</a>.
        <${PriceNotes} product=${product} />
      </li>`;
    })}
  </ul>`;

/** The search results for products: the prices of those whose name contains `search`. */
export function MatchingProducts({ search }) {
  const lowercase = search.toLowerCase();
  const names = productNames.value.filter((name) => name.toLowerCase().includes(lowercase));
  // The shortest name is the best match.
  const shown = names.toSorted((a, b) => a.length - b.length).slice(0, MAX_SEARCH_RESULTS);
  return html`${shown.map((name) => html`<${ProductPrices} key=${name} name=${name} />`)}
    ${names.length > shown.length && html`<p class="soft small">and ${formatCount(names.length - shown.length, "more product")}</p>`}`;
}

/** All prices of a product. The feature list has only the first price for each feature that pays. */
function ProductPrices({ name }) {
  const { result } = useResource(`v1/features/${encodeURIComponent(name)}`, (event) => event.product?.feature === name);
  const when = feature(name).value?.prices && " when none of its own seats is free";
  return html`<div class="price">
    <h3>Price of <a href=${viewUrl({ feature: name })}>${name}</a>${when}</h3>
    <${Prices} all=${result?.prices ?? pricesOf(name)} />
  </div>`;
}
