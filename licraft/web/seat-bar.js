// The two small charts in a feature's row: current seat usage, and usage over the last few hours.

import { formatCount, formatNumber, formatTime } from "./format.js";
import { html } from "./library.js";
import { formatAmount, usedSeats } from "./seat-counts.js";
import { serverRoles } from "./server-state.js";
import { hasOneServer, usageHistory } from "./state.js";

const MAX_LABELED_SERVERS = 4;

/**
 * A bar with one segment per server, sized by its allocation and filled by the seats in use. Idle
 * reserved seats belong to no particular server, so they are spread evenly over all idle seats.
 */
export function SeatBar({ seats }) {
  const { counts } = seats;
  if (counts.kind === "places") return html`<${PlacesBar} seats=${seats} />`;
  if (counts.total === null) return html`<div class="bar soft">Uncounted</div>`;
  const isDown = (name) => serverRoles.value.get(name)?.role === "down";
  const servers = Object.entries(seats.servers).filter(([, share]) => share.allocated);
  const parts = servers.map(([name, share]) => `${name} ${isDown(name) ? "(down) " : ""}${share.in_use} of ${share.allocated} in use`);
  if (seats.free) parts.push(`${seats.free} ${hasOneServer.value ? "unallocated" : "in the free pool"}`);
  if (counts.reserved) parts.push(`${counts.reserved} reserved and idle`);
  if (counts.leveled) parts.push(`${counts.leveled} in use by leveled products`);
  if (counts.offline) parts.push(`${counts.offline} offline`);
  if (counts.booked) parts.push(`${counts.booked} booked and idle`);
  if (counts.at_sites) parts.push(`sites ${counts.in_use_at_sites} of ${counts.at_sites} in use`);
  if (seats.obtainable) parts.push(`${seats.obtainable} more at the parent pool`);
  if (counts.held_for_down) parts.push(`${counts.held_for_down} held for failover`);
  // While seats are held for a down server, the reserved ones are counted among them.
  const reserved = counts.held_for_down ? 0 : (100 * counts.reserved) / Math.max(1, counts.total - counts.taken);
  const named = servers.length <= MAX_LABELED_SERVERS;
  const label = parts.join(", ") || "no seats";
  return html`<div class="bar" role="img" aria-label=${label} title=${parts.join("\n")}>
    ${servers.map(([name, share]) => html`<${ServerSegment} key=${name} isDown=${isDown(name)} ...${{ name, share, reserved, named }} />`)}
    ${
      seats.free > 0 &&
      html`<span key="/free" class="pool" style=${{ flexGrow: seats.free }}>
      <i><${ReservedPart} percent=${reserved} /></i>
      ${named && html`<small>${hasOneServer.value ? "free" : "free pool"} ${seats.free}</small>`}
    </span>`
    }
    <${UsedSegment} key="/leveled" label="leveled" count=${counts.leveled} named=${named} />
    <${UsedSegment} key="/offline" label="offline" count=${counts.offline} named=${named} />
    ${
      counts.booked > 0 &&
      html`<span key="/booked" style=${{ flexGrow: counts.booked }}>
      <i><${ReservedPart} percent=${100} /></i>
      ${named && html`<small>booked ${counts.booked}</small>`}
    </span>`
    }
    ${
      counts.at_sites > 0 &&
      html`<span key="/sites" style=${{ flexGrow: counts.at_sites }}>
      <i><s style=${{ width: `${(100 * counts.in_use_at_sites) / counts.at_sites}%` }} /><u style=${{ flexGrow: 1 }} /></i>
      ${named && html`<small>sites ${formatNumber(counts.in_use_at_sites)}/${formatNumber(counts.at_sites)}</small>`}
    </span>`
    }
    ${
      seats.obtainable > 0 &&
      html`<span key="/parent" class="pool" style=${{ flexGrow: seats.obtainable }}>
      <i />
      ${named && html`<small>at the parent ${formatNumber(seats.obtainable)}</small>`}
    </span>`
    }
  </div>`;
}

/** One server's allocation. That of a down server is crosshatched. */
const ServerSegment = ({ name, share, isDown, reserved, named }) =>
  html`<span class=${isDown ? "failed" : ""} style=${{ flexGrow: share.allocated }}>
    <i>
      <s style=${{ width: `${(100 * share.in_use) / share.allocated}%` }} />
      ${!isDown && html`<${ReservedPart} percent=${(reserved * (share.allocated - share.in_use)) / share.allocated} />`}
    </i>
    ${named && html`<small>${name} ${isDown ? "down, " : ""}${formatNumber(share.in_use)}/${formatNumber(share.allocated)}</small>`}
  </span>`;

/** The bar of a feature that limits only its named users. */
function PlacesBar({ seats }) {
  const { places, places_assigned: assigned, in_use: inUse } = seats.counts;
  const label = `${formatCount(assigned, "place")} assigned, ${formatAmount(seats, inUse)} in use`;
  return html`<div class="bar" role="img" aria-label=${label}>
    <span><i><s style=${{ width: `${Math.min(100, (100 * assigned) / places)}%` }} /></i><small>${label}</small></span>
  </div>`;
}

/** A segment for seats that are in use and belong to no server. */
const UsedSegment = ({ label, count, named }) =>
  count > 0 &&
  html`<span style=${{ flexGrow: count }}>
    <i><s style=${{ width: "100%" }} /></i>
    ${named && html`<small>${label} ${count}</small>`}
  </span>`;

/** The hatched part of a segment: idle seats that are reserved or booked. */
const ReservedPart = ({ percent }) => percent > 0 && html`<u style=${{ width: `${percent}%` }} />`;

/** A sparkline of the seats in use over the last few hours, with a dashed line for the seats in service. */
export function Sparkline({ seats }) {
  const known = usageHistory.value?.features.get(seats.feature);
  if (!known) return html`<span class="curve" />`;
  const levels = [...known.in_use, usedSeats(seats)];
  const top = Math.max(seats.counts.total ?? 0, ...known.in_service, ...levels, 1);
  const x = (index) => ((100 * index) / Math.max(1, levels.length - 1)).toFixed(1);
  const y = (number) => (27 - (24 * number) / top).toFixed(1);
  const line = levels.map((number, index) => `${x(index)},${y(number)}`).join(" ");
  const since = formatTime(usageHistory.value.begin);
  return html`<svg class="curve" viewBox="0 0 100 28" preserveAspectRatio="none" role="img"
    aria-label=${`Peak since ${since}: ${Math.max(...levels)} in use`}>
    <polygon points=${`0,28 ${line} 100,28`} />
    ${!seats.uncounted && html`<line x1="0" x2="100" y1=${y(seats.counts.total)} y2=${y(seats.counts.total)} />`}
    <polyline points=${line} />
  </svg>`;
}
