// The allocation table: a row for each feature and a column for each server. Each row adds up to the
// feature's seats in service.

import { canChange } from "./api.js";
import { openDistributionDialog } from "./distribution.js";
import { breakable, FeatureFilters, noFeaturesText } from "./feature-list.js";
import { byName, interaction, matchingFeatures, sortedFeatures } from "./feature-order.js";
import { formatCount, formatNumber, formatPercent } from "./format.js";
import { html, useEffect, useRef, useState } from "./library.js";
import { updateView, view, viewUrl } from "./router.js";
import { formatAmount, usedSeats } from "./seat-counts.js";
import { isFailed, RoleBadge, SeatReturn, serverRoles } from "./server-state.js";
import { feature, featuresLoaded, seatsShort } from "./state.js";

const ROWS_PER_PAGE = 10;
/** With more servers than this, the columns are narrow. */
const MAX_WIDE_COLUMNS = 5;
/** The share of the table's width that the servers' columns divide equally. */
const SERVER_COLUMNS_PERCENT = 57;

/** The labels of the `counts` that the pool holds instead of a server. */
const POOL_HELD = { offline: "offline", booked: "booked", leveled: "leveled", at_sites: "at sites" };

export function AllocationTable() {
  const { name = "", show, sort } = view.value;
  const [page, setPage] = useState(0);
  useEffect(() => setPage(0), [name, show, sort]);
  if (!featuresLoaded.value) return html`<p class="nothing">Loading features…</p>`;
  const matching = matchingFeatures.value.filter((each) => each.toLowerCase().includes(name.trim().toLowerCase()));
  const isLong = sortedFeatures.value.length > ROWS_PER_PAGE;
  // A table that shows every feature needs no ranking, and is easier to watch if its rows stay in place.
  if (!isLong && !sort) matching.sort(byName);
  const lastPage = Math.max(0, Math.ceil(matching.length / ROWS_PER_PAGE) - 1);
  const current = Math.min(page, lastPage);
  const first = current * ROWS_PER_PAGE;
  const names = matching.slice(first, first + ROWS_PER_PAGE);
  const hasFilters = isLong || Boolean(name || show || sort);
  return html`<section class="box allocations" aria-labelledby="allocations">
    <div class="title">
      <h2 id="allocations">Allocations</h2>
      <${Legend} />
    </div>
    ${
      hasFilters &&
      html`<${FeatureFilters}>
        <input
          type="search"
          placeholder="Filter by name"
          aria-label="Filter features by name"
          maxlength="100"
          value=${name}
          onInput=${(event) => updateView({ name: event.target.value }, { typing: true })}
        />
      <//>`
    }
    ${names.length ? html`<${Grid} names=${names} />` : html`<p class="nothing">${noFeaturesText()}</p>`}
    ${
      lastPage > 0 &&
      html`<p class="shown">
        ${formatNumber(first + 1)} to ${formatNumber(first + names.length)} of ${formatCount(matching.length, "feature")}
        <button aria-disabled=${current === 0} onClick=${() => setPage(Math.max(0, current - 1))}>Previous</button>
        <button aria-disabled=${current === lastPage} onClick=${() => setPage(Math.min(lastPage, current + 1))}>Next</button>
      </p>`
    }
  </section>`;
}

const Legend = () =>
  html`<ul class="legend">
    <li><i class="meter"><s style=${{ width: "100%" }} /></i>in use</li>
    <li><i class="meter" />allocated</li>
    <li><i class="meter"><b style=${{ left: "50%" }} /></i>borrowing threshold</li>
    ${[...serverRoles.value.values()].some(({ role }) => isFailed(role)) && html`<li><i class="meter failed" />on a down server</li>`}
  </ul>`;

function Grid({ names }) {
  const servers = [...serverRoles.value.values()].filter((server) => server.holdsSeats);
  const hasPoolHeld = names.some((name) => feature(name).value.commuters > 0);
  return html`<div
    class=${servers.length > MAX_WIDE_COLUMNS ? "matrix dense" : "matrix"}
    tabindex="0"
    role="region"
    aria-label="Allocation table"
    onPointerEnter=${() => (interaction.pointed = true)}
    onPointerLeave=${() => (interaction.pointed = false)}
  >
    <table style=${{ "--column": `${SERVER_COLUMNS_PERCENT / servers.length}%` }}>
      <thead>
        <tr>
          <th scope="col" class="subject">Feature</th>
          ${servers.map(
            ({ name, role }) => html`<th scope="col" key=${name} class=${isFailed(role) ? "allocation failed" : "allocation"}>
              <b>${name}</b> ${role !== "follower" && html`<${RoleBadge} role=${role} />`}
              ${role === "down" && html`<${SeatReturn} names=${[name]} subject="seats" />`}
            </th>`,
          )}
          <th scope="col" class="unallocated" title="Seats that are allocated to no server">Free pool</th>
          ${hasPoolHeld && html`<th scope="col" class="unallocated">Pool-held</th>`}
          <th scope="col" class="total">Total</th>
          ${canChange() && html`<th scope="col" class="edit"><span class="unseen">Actions</span></th>`}
        </tr>
      </thead>
      <tbody>
        ${names.map((name) => html`<${FeatureRow} key=${name} name=${name} servers=${servers} hasPoolHeld=${hasPoolHeld} />`)}
      </tbody>
    </table>
  </div>`;
}

function FeatureRow({ name, servers, hasPoolHeld }) {
  const seats = feature(name).value;
  const isCounted = !seats.uncounted;
  // All bars of a row have one scale, so a transfer visibly shortens one bar and lengthens another.
  const largest = Math.max(1, seats.free, ...Object.values(seats.servers).map((share) => share.allocated));
  const short = seatsShort(seats);
  return html`<tr>
    <th scope="row" class="subject">
      <a class="quiet" href=${viewUrl({ feature: name })}>${breakable(name)}</a>
      ${short > 0 && html`<small class="wait">${formatAmount(seats, short)} short</small>`}
    </th>
    ${servers.map((server) => html`<${ServerCell} key=${server.name} seats=${seats} server=${server} largest=${largest} />`)}
    <td class="unallocated" data-label="Free pool">
      ${
        isCounted
          ? html`<${Figure} seats=${seats.free}><${Count} number=${seats.free} /><//>
              <${Meter} kind="unassigned" seats=${seats.free} largest=${largest} />`
          : html`<span class="soft">no limit</span>`
      }
    </td>
    ${hasPoolHeld && html`<${PoolHeldCell} seats=${seats} />`}
    <td class="total" data-label="Total">
      <p><${InUse} used=${usedSeats(seats)} of=${isCounted ? seats.deployed : null} /></p>
      ${seats.counts.unit === "unit" && html`<small class="soft">units</small>`}
      ${seats.obtainable > 0 && html`<small class="soft">${formatNumber(seats.obtainable)} more at the parent</small>`}
    </td>
    ${
      canChange() &&
      html`<td class="edit">
        ${isCounted && html`<button aria-label=${`Edit the distribution of ${name}`} onClick=${() => openDistributionDialog(seats)}>Edit</button>`}
      </td>`
    }
  </tr>`;
}

const Count = ({ number }) => html`<b class=${number ? "" : "zero"}>${formatNumber(number)}</b>`;

const InUse = ({ used, of }) =>
  html`<${Count} number=${used} /> <span class="soft">${of === null ? "in use" : `/ ${formatNumber(of)}`}</span>`;

function ServerCell({ seats, server: { name, role }, largest }) {
  // The features and the servers are polled separately, so a new server may have no share yet.
  const { allocated = 0, in_use: inUse = 0, target = null, threshold, borrowing } = seats.servers[name] ?? {};
  const failed = isFailed(role);
  const cell = (title, content) => html`<td class=${failed ? "failed" : ""} data-label=${name} title=${title}>${content}</td>`;
  if (seats.uncounted) return cell(undefined, html`<p><${InUse} used=${inUse} of=${null} /></p>`);
  const fill = html`<s style=${{ width: `${(100 * inUse) / Math.max(1, allocated)}%` }} />`;
  if (failed) {
    return cell(
      `${name} is ${role} and has ${formatAmount(seats, allocated)}, of which ${formatNumber(inUse)} were last known to be in use.`,
      html`<${Figure} seats=${allocated}><${InUse} used=${inUse} of=${allocated} /><//>
        <${Meter} kind="failed" seats=${allocated} largest=${largest}>${fill}<//>
        ${allocated > 0 && html`<${SeatReturn} names=${[name]} />`}`,
    );
  }
  const rule = borrowing === false ? "Borrowing is off." : threshold && `It borrows when more than ${formatPercent(threshold)}% are in use.`;
  return cell(
    `${name} uses ${formatNumber(inUse)} of its ${formatAmount(seats, allocated)}. ${rule ?? ""}`,
    html`<${Figure} seats=${allocated}><${InUse} used=${inUse} of=${allocated} /><//>
      <${Meter} seats=${allocated} largest=${largest}>
        ${fill}
        ${borrowing !== false && html`<b style=${{ left: `${100 * threshold}%` }} />`}
      <//>
      ${target !== null && target !== allocated && html`<small class="soft">target ${formatNumber(target)}</small>`}`,
  );
}

/** A cell's numbers. When its `seats` change, the difference appears next to them for a few seconds. */
function Figure({ seats, children }) {
  const last = useRef({ seats, change: 0 });
  if (last.current.seats !== seats) last.current = { seats, change: seats - last.current.seats };
  const { change } = last.current;
  return html`<p>
    ${children}
    ${change !== 0 && html`<span key=${seats} class="change" aria-hidden="true" data-change=${`${change > 0 ? "+" : "−"}${formatNumber(Math.abs(change))}`} />`}
  </p>`;
}

const Meter = ({ kind = "", seats, largest, children }) =>
  html`<i class=${`meter ${seats ? kind : "empty"}`} style=${{ width: `${(100 * seats) / largest}%` }}>${seats > 0 && children}</i>`;

function PoolHeldCell({ seats }) {
  const { offline, leveled, in_use_at_sites: inUseAtSites } = seats.counts;
  const parts = Object.entries(POOL_HELD).filter(([part]) => seats.counts[part] > 0);
  return html`<td class="unallocated" data-label="Pool-held">
    <p>${seats.commuters ? html`<${InUse} used=${offline + leveled + inUseAtSites} of=${seats.commuters} />` : html`<${Count} number=${0} />`}</p>
    ${parts.map(([part, label]) => html`<small class="soft">${parts.length > 1 && `${formatNumber(seats.counts[part])} `}${label}</small>`)}
  </td>`;
}
