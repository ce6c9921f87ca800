// The list of features: a row each, the fullest first. A click opens one.

import { adjust, view } from "./address.js";
import { Bar, Curve } from "./bar.js";
import { deniedOfLate, times } from "./denials.js";
import { Feature } from "./feature.js";
import { Filters } from "./filters.js";
import { SilentLink } from "./holders.js";
import { batch, html, signal } from "./library.js";
import { endsSoon, FILTERS, order, ORDERS, passing, reading } from "./order.js";
import { sought } from "./search.js";
import { feature, featuresRead, granting, offline, unused, wanted } from "./state.js";
import { heldBack } from "./wait-reasons.js";
import { count, figure, lastDay } from "./words.js";

const AT_ONCE = 60;
const LONG = 10_000;
const LONG_NAME = 18;

const narrow = matchMedia("(max-width: 760px)");
const whole = signal(false);

/** Features that stay open beside that of the address: closing them would move the clicked row. */
const others = signal([]);

function keepOpen(names) {
  others.value = names;
  reading.opened = names.length > 0;
}

addEventListener("hashchange", () => {
  keepOpen([]);
  reading.pointed = false;
});

/** The features that are open: the chosen ones, or a full one at the top. */
function opened() {
  const chosen = view.value.feature;
  if (chosen !== undefined) return [...others.value, chosen];
  if (!order.value.length || narrow.matches) return [];
  const first = feature(order.value[0]).value;
  return first.deployed && !unused(first) ? [first.feature] : [];
}

function toggle(name) {
  const before = opened().filter(Boolean);
  const after = before.includes(name) ? before.filter((one) => one !== name) : [...before, name];
  batch(() => {
    keepOpen([...new Set(after)]);
    adjust({ feature: after.at(-1) ?? "", user: "" });
  });
}

/** Move the focus to the feature after or before the one that has it. */
function step(from, way) {
  const article = from.closest("article");
  const next = way > 0 ? article.nextElementSibling : article.previousElementSibling;
  if (next) next.querySelector("h2 [role=button]").focus();
  else if (way > 0) document.querySelector(".below").focus();
}

export function Features() {
  const { feature: chosen, find, show, sort = "" } = view.value;
  if (!featuresRead.value) return null;
  const open = opened();
  const found = passing.value;
  const names = whole.value ? [...found] : found.slice(0, AT_ONCE);
  if (!names.includes(chosen) && order.value.includes(chosen)) names.unshift(chosen);
  const typed = sought.value.is.find((name) => FILTERS.has(name));
  if (find && !show && !typed && !names.length) return null;
  const none = order.value.length
    ? "No feature passes this filter."
    : "No feature is licensed yet.";
  const labels = Object.fromEntries([...FILTERS].map(([name, [label]]) => [name, label]));
  return html`<${Filters} all=${labels} typed=${typed}>
      <${SilentLink} />
      <select aria-label="Order of the features" value=${sort} onChange=${(event) => adjust({ sort: event.target.value })}>
        ${[...ORDERS].map(([name, [label]]) => html`<option value=${name}>${label}</option>`)}
      </select>
    <//>
    <section
      class=${names.some((name) => name.length > LONG_NAME) ? "features long-names" : "features"}
      aria-label="Features"
      onPointerEnter=${() => (reading.pointed = true)}
      onPointerLeave=${() => (reading.pointed = false)}
    >
      ${names.map((name) => html`<${Row} key=${name} name=${name} open=${open.includes(name)} />`)}
      ${!names.length && html`<p class="nothing">${none}</p>`}
    </section>
    ${
      (found.length > AT_ONCE || found.length < order.value.length) &&
      html`<p class="shown">
        ${figure(names.length)} of ${count(order.value.length, "feature")}
        ${
          found.length > names.length &&
          html`<button onClick=${() => (whole.value = true)}>Show all ${figure(found.length)}</button>`
        }
      </p>`
    }`;
}

/** A long name, which may go on in the next line after a dot. */
const breakable = (name) =>
  name.length > LONG_NAME ? name.split(/(?<=[._])/).map((part) => [part, html`<wbr />`]) : name;

function Row({ name, open }) {
  const seats = feature(name).value;
  const free = unused(seats);
  // A click that ends the selection of a text opens nothing.
  const click = ({ currentTarget }) => {
    const selection = getSelection();
    if (selection.isCollapsed || !currentTarget.contains(selection.anchorNode)) toggle(name);
  };
  // The name is no <button>: browsers do not let people select the text of one.
  const keys = (event) => {
    const way = { ArrowDown: 1, ArrowUp: -1, Enter: 0, " ": 0 }[event.key];
    if (way === undefined) return;
    event.preventDefault();
    if (way) step(event.target, way);
    else toggle(name);
  };
  return html`<article class=${open ? "feature is-open" : "feature"}>
    <div class="row" onClick=${click}>
      <div class="name">
        <h2>
          <span role="button" tabindex="0" aria-label=${name} aria-expanded=${open ? "true" : "false"} onKeyDown=${keys}>
            ${breakable(name)}
          </span>
        </h2>
        <small class="soft">${seats.version ? `up to ${seats.version}` : "any version"}</small>
      </div>
      <${Bar} seats=${seats} />
      <div class=${granting.value && (free || seats.reserved) ? "free" : "free none"}>
        <b class=${free >= LONG ? "long" : ""}>${granting.value ? figure(free) : "0"}</b>
        <small class="soft">${granting.value ? `free of ${figure(seats.deployed)}` : "no majority"}</small>
      </div>
      <${Curve} seats=${seats} />
      <${Notes} seats=${seats} />
    </div>
    ${
      open &&
      html`<button class="skip" onClick=${(event) => step(event.target, 1)}>Skip to the next feature</button>
        <${Feature} seats=${seats} />`
    }
  </article>`;
}

/** What is not as it should be, in words. */
function Notes({ seats }) {
  const more = wanted(seats);
  const queued = seats.pool_waiting ?? 0;
  const denied = times(deniedOfLate.value.get(seats.feature));
  const days = seats.expires_in_days;
  return html`<ul class="notes">
    ${more > 0 && html`<li class="wait">${more} waited for</li>`}
    ${queued > 0 && (queued !== more || heldBack(seats) > 0) && html`<li class="soft">${queued} in the queue</li>`}
    ${denied > 0 && html`<li class="bad" title="Requests of the last hour: each new try counts">${denied} denied</li>`}
    ${seats.status !== "valid" && html`<li class="bad">${seats.status.replaceAll("_", " ")}</li>`}
    ${
      endsSoon(seats) &&
      html`<li class=${days < 14 ? "bad" : "wait"}>ends ${lastDay(seats.expires)}</li>`
    }
    ${seats.over > 0 && html`<li class="wait">${seats.over} too many</li>`}
    ${seats.overdrawn > 0 && html`<li class="wait">${seats.overdrawn} above the license</li>`}
    ${seats.reserved > 0 && html`<li class="soft">${seats.reserved} reserved</li>`}
    ${seats.booked > 0 && html`<li class="soft">${seats.booked} booked</li>`}
    ${offline(seats) > 0 && html`<li class="soft">${offline(seats)} offline</li>`}
  </ul>`;
}
