// The feature list: one row per feature, fullest first. Clicking a row expands it.

import { countDenials, deniedLastHour } from "./denials.js";
import { FeatureDetails } from "./feature-details.js";
import { expiresSoon, FILTERS, interaction, matchingFeatures, ORDERS, sortedFeatures } from "./feature-order.js";
import { Filters } from "./filters.js";
import { formatCount, formatExpiry, formatList, formatNumber } from "./format.js";
import { UnresponsiveLink } from "./holders.js";
import { batch, html, signal, useEffect } from "./library.js";
import { formatPlaces } from "./named-users.js";
import { updateView, view } from "./router.js";
import { currentSearch } from "./search.js";
import { SeatBar, Sparkline } from "./seat-bar.js";
import { formatAmount, freeSeats, hasNoFreePlace, isFull, limitOf, usedSeats } from "./seat-counts.js";
import { SeatReturn } from "./server-state.js";
import { canGrant, feature, featuresLoaded, hasLeaseEnded, pool, rowOf, seatsShort } from "./state.js";
import { countNonCompeting } from "./wait-reasons.js";

const INITIAL_ROWS = 60;
const LONG_FIGURE = 5;
const LONG_NAME = 18;

const narrow = matchMedia("(max-width: 760px)");
const showAllRows = signal(false);

/** Features that stay expanded besides the one in the URL. Collapsing them would move the clicked row. */
const alsoExpanded = signal([]);

function keepExpanded(names) {
  alsoExpanded.value = names;
  interaction.opened = names.length > 0;
}

/** Counts the links that were followed. A click on a row is not one, because it must not move the row. */
const linksFollowed = signal(0);
/** The part of a feature that the last link leads to, from its `data-part`. */
let linkedPart;

addEventListener("hashchange", () => {
  keepExpanded([]);
  interaction.pointed = false;
  linksFollowed.value++;
});

addEventListener("click", ({ target }) => {
  const link = target.closest?.("a");
  linkedPart = link?.dataset.part;
  if (link?.href === location.href) linksFollowed.value++; // This causes no `hashchange`.
});

/** Scroll to a feature, unless it already begins in the upper half of the screen. */
function scrollToFeature(name) {
  const article = [...document.querySelectorAll(".feature.is-open")].find(({ dataset }) => dataset.name === name);
  const part = article?.querySelector(linkedPart ?? ".row");
  const top = part?.getBoundingClientRect().top;
  if (top < 0 || top > innerHeight / 2) part.scrollIntoView();
}

/** The expanded features: those that the user selected, or by default the first one if it is full. */
function expandedFeatures() {
  const chosen = view.value.feature;
  if (chosen !== undefined) return [...alsoExpanded.value, rowOf(chosen)];
  if (!sortedFeatures.value.length || narrow.matches) return [];
  const first = feature(sortedFeatures.value[0]).value;
  return isFull(first) ? [first.feature] : [];
}

function toggle(name) {
  const before = expandedFeatures().filter(Boolean);
  const after = before.includes(name) ? before.filter((item) => item !== name) : [...before, name];
  batch(() => {
    keepExpanded([...new Set(after)]);
    updateView({ feature: after.at(-1) ?? "", user: "" });
  });
}

/** Move the keyboard focus to the next or previous feature. */
function moveFocus(from, direction) {
  const article = from.closest("article");
  const next = direction > 0 ? article.nextElementSibling : article.previousElementSibling;
  if (next) next.querySelector("h2 [role=button]").focus();
  else if (direction > 0) document.querySelector(".below").focus();
}

const FILTER_LABELS = Object.fromEntries([...FILTERS].map(([name, [label]]) => [name, label]));

/** The filters and the sort order of a list of features, with `children` between them. */
export const FeatureFilters = ({ typed, children }) =>
  html`<${Filters} all=${FILTER_LABELS} typed=${typed}>
    ${children}
    <select aria-label="Sort features" value=${view.value.sort ?? ""} onChange=${(event) => updateView({ sort: event.target.value })}>
      ${[...ORDERS].map(([name, [label]]) => html`<option value=${name}>${label}</option>`)}
    </select>
  <//>`;

/** Explain why a list of features is empty. */
export const noFeaturesText = () =>
  sortedFeatures.value.length
    ? "No features match this filter."
    : `No features are ${pool.value.site ? "available from the parent pool" : "licensed"} yet.`;

export function FeatureList() {
  const { find, show } = view.value;
  const chosen = rowOf(view.value.feature);
  useEffect(() => {
    if (!view.value.wall) scrollToFeature(chosen);
  }, [linksFollowed.value, featuresLoaded.value]);
  if (!featuresLoaded.value) return null;
  const open = expandedFeatures();
  const result = matchingFeatures.value;
  const names = showAllRows.value ? [...result] : result.slice(0, INITIAL_ROWS);
  if (!names.includes(chosen) && sortedFeatures.value.includes(chosen)) names.unshift(chosen);
  const typed = currentSearch.value.is.find((name) => FILTERS.has(name));
  if (find && !show && !typed && !names.length) return null;
  return html`<${FeatureFilters} typed=${typed}><${UnresponsiveLink} /><//>
    <section
      class=${names.some((name) => name.length > LONG_NAME) ? "features long-names" : "features"}
      aria-label="Features"
      onPointerEnter=${() => (interaction.pointed = true)}
      onPointerLeave=${() => (interaction.pointed = false)}
    >
      ${names.map((name) => html`<${FeatureRow} key=${name} name=${name} open=${open.includes(name)} />`)}
      ${!names.length && html`<p class="nothing">${noFeaturesText()}</p>`}
    </section>
    ${
      (result.length > INITIAL_ROWS || result.length < sortedFeatures.value.length) &&
      html`<p class="shown">
        ${formatNumber(names.length)} of ${formatCount(sortedFeatures.value.length, "feature")}
        ${
          result.length > names.length &&
          html`<button onClick=${() => (showAllRows.value = true)}>Show all ${formatNumber(result.length)}</button>`
        }
      </p>`
    }`;
}

/** Allow a long name to wrap after a dot or underscore. */
export const breakable = (name) =>
  name.length > LONG_NAME ? name.split(/(?<=[._])/).map((part) => [part, html`<wbr />`]) : name;

/** The line below a feature's name: the products that it pays for, or else its versions. */
function subtitle({ products = [], version }) {
  if (products.length) return `pays for ${formatList(products.map((product) => product.name))}`;
  return version ? `up to version ${version}` : "any version";
}

function FeatureRow({ name, open }) {
  const seats = feature(name).value;
  // A click that finishes a text selection does not toggle the row.
  const click = ({ currentTarget }) => {
    const selection = getSelection();
    if (selection.isCollapsed || !currentTarget.contains(selection.anchorNode)) toggle(name);
  };
  // The name is not a <button>, because browsers do not allow selecting a button's text.
  const keys = (event) => {
    const direction = { ArrowDown: 1, ArrowUp: -1, Enter: 0, " ": 0 }[event.key];
    if (direction === undefined) return;
    event.preventDefault();
    if (direction) moveFocus(event.target, direction);
    else toggle(name);
  };
  return html`<article class=${open ? "feature is-open" : "feature"} data-name=${name}>
    <div class="row" onClick=${click}>
      <div class="name">
        <h2>
          <span role="button" tabindex="0" aria-label=${name} aria-expanded=${open ? "true" : "false"} onKeyDown=${keys}>
            ${breakable(name)}
          </span>
        </h2>
        <small class="soft">${subtitle(seats)}</small>
      </div>
      <${SeatBar} seats=${seats} />
      <${Availability} seats=${seats} />
      <${Sparkline} seats=${seats} />
      <${StatusNotes} seats=${seats} />
    </div>
    ${
      open &&
      html`<button class="skip" onClick=${(event) => moveFocus(event.target, 1)}>Skip to the next feature</button>
        <${FeatureDetails} seats=${seats} />`
    }
  </article>`;
}

/** The large number of a row: the free seats, units or named-user places. */
function Availability({ seats }) {
  const show = (figure, caption, none) => html`<div class=${none ? "free none" : "free"}>
    <b class=${figure.length > LONG_FIGURE ? "long" : ""}>${figure}</b>
    <small class="soft">${caption}</small>
  </div>`;
  if (!canGrant.value) return show("0", "no quorum", true);
  const limit = limitOf(seats);
  if (!limit) return freeSeats(seats) ? show("No limit", `${formatNumber(usedSeats(seats))} in use`) : show("0", "free", true);
  const { free, total, unit } = limit;
  return show(formatNumber(free), `free of ${unit === "seat" ? formatNumber(total) : formatCount(total, unit)}`, !free);
}

/** The labels of the `counts` that explain why seats without a running application are not free. */
const COUNT_LABELS = {
  held_for_down: "held for failover",
  held_for_displaced: "held for holders from an earlier license",
  held_for_queue: "held for the queue",
  lingering: "lingering",
  reserved: "reserved",
  booked: "booked",
  offline: "offline",
  at_sites: "at sites",
};

/** The status notes at the end of a row, such as waiting requests, denials and expiration. */
function StatusNotes({ seats }) {
  const more = seatsShort(seats);
  const queued = seats.pool_waiting ?? 0;
  const denied = countDenials(deniedLastHour.value.get(seats.feature));
  const days = seats.expires_in_days;
  const expired = (seats.products ?? []).filter(({ status }) => status === "expired").map(({ name }) => name);
  return html`<ul class="notes">
    ${more > 0 && html`<li class="wait">${formatAmount(seats, more)} short</li>`}
    ${queued > 0 && (queued !== more || countNonCompeting(seats) > 0) && html`<li class="soft">${queued} in the queue</li>`}
    ${denied > 0 && html`<li class="bad" title="Requests denied in the last hour">${denied} denied</li>`}
    ${seats.status !== "valid" && html`<li class="bad">${hasLeaseEnded(seats) ? "lease ended" : seats.status.replaceAll("_", " ")}</li>`}
    ${expired.length > 0 && html`<li class="bad">${formatList(expired)} expired</li>`}
    ${
      expiresSoon(seats) &&
      html`<li class=${days < 14 ? "bad" : "wait"}>expires ${formatExpiry(seats.expires)}</li>`
    }
    ${seats.withheld > 0 && html`<li class="wait">${seats.withheld} withheld for sites</li>`}
    ${seats.over > 0 && html`<li class="wait">${seats.over} over the ${"leasable" in seats ? "lease" : "license"}</li>`}
    ${seats.overdrawn > 0 && html`<li class="wait">${seats.overdrawn} in overdraft</li>`}
    ${seats.named_users && html`<li class=${hasNoFreePlace(seats) ? "wait" : "soft"}>${formatPlaces(seats.named_users)}</li>`}
    ${Object.entries(COUNT_LABELS).map(
      ([part, label]) => seats.counts[part] > 0 && html`<li class=${part === "held_for_down" ? "wait" : "soft"}>
        ${formatNumber(seats.counts[part])} ${label}${part === "held_for_down" && html`<${SeatReturn} names=${Object.keys(seats.servers).filter((name) => seats.servers[name].allocated)} />`}
      </li>`,
    )}
    ${"leasable" in seats && !seats.uncounted && !hasLeaseEnded(seats) && html`<li class="soft">${seats.deployed} leased</li>`}
  </ul>`;
}
