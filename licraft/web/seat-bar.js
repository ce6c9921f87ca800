// The two small charts in a feature's row: current seat usage, and usage over the last few hours.

import { formatNumber, formatTime } from "./format.js";
import { html } from "./library.js";
import { idleAtSites, leveledUnits, offlineSeats, usageHistory, usedSeats } from "./state.js";

const MAX_LABELED_SERVERS = 4;

/**
 * A bar with one segment per server, sized by its allocation and filled by the seats in use. Idle
 * reserved seats belong to no particular server, so they are spread evenly over all idle seats.
 */
export function SeatBar({ seats }) {
  if (seats.uncounted) return html`<div class="bar soft">${seats.named_users ? "Any number of seats for named users" : "Uncounted: no limit"}</div>`;
  const servers = Object.entries(seats.servers).filter(([, share]) => share.allocated);
  const parts = servers.map(
    ([name, share]) => `${name} ${share.in_use} of ${share.allocated} in use`,
  );
  if (seats.free) parts.push(`${seats.free} in the free pool`);
  if (seats.reserved) parts.push(`${seats.reserved} reserved and idle`);
  if (leveledUnits(seats)) parts.push(`${leveledUnits(seats)} in use by leveled products`);
  if (offlineSeats(seats)) parts.push(`${offlineSeats(seats)} offline`);
  if (seats.booked) parts.push(`${seats.booked} booked and idle`);
  if (seats.at_sites) parts.push(`sites ${seats.in_use_at_sites} of ${seats.at_sites} in use`);
  if (seats.obtainable) parts.push(`${seats.obtainable} more at the parent pool`);
  const idle = seats.deployed - usedSeats(seats) - idleAtSites(seats) - seats.booked;
  const reserved = (100 * seats.reserved) / Math.max(1, idle);
  const named = servers.length <= MAX_LABELED_SERVERS;
  const label = parts.join(", ") || "no seats";
  return html`<div class="bar" role="img" aria-label=${label} title=${parts.join("\n")}>
    ${servers.map(
      ([name, share]) => html`<span key=${name} style=${{ flexGrow: share.allocated }}>
        <i>
          <s style=${{ width: `${(100 * share.in_use) / share.allocated}%` }} />
          <${ReservedPart} percent=${(reserved * (share.allocated - share.in_use)) / share.allocated} />
        </i>
        ${named && html`<small>${name} ${formatNumber(share.in_use)}/${formatNumber(share.allocated)}</small>`}
      </span>`,
    )}
    ${
      seats.free > 0 &&
      html`<span key="/free" class="pool" style=${{ flexGrow: seats.free }}>
      <i><${ReservedPart} percent=${reserved} /></i>
      ${named && html`<small>free pool ${seats.free}</small>`}
    </span>`
    }
    <${UsedSegment} key="/leveled" label="leveled" count=${leveledUnits(seats)} named=${named} />
    <${UsedSegment} key="/offline" label="offline" count=${offlineSeats(seats)} named=${named} />
    ${
      seats.booked > 0 &&
      html`<span key="/booked" style=${{ flexGrow: seats.booked }}>
      <i><${ReservedPart} percent=${100} /></i>
      ${named && html`<small>booked ${seats.booked}</small>`}
    </span>`
    }
    ${
      seats.at_sites > 0 &&
      html`<span key="/sites" style=${{ flexGrow: seats.at_sites }}>
      <i><s style=${{ width: `${(100 * seats.in_use_at_sites) / seats.at_sites}%` }} /></i>
      ${named && html`<small>sites ${formatNumber(seats.in_use_at_sites)}/${formatNumber(seats.at_sites)}</small>`}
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
  const top = Math.max(seats.uncounted ? 0 : seats.deployed, ...known.in_service, ...levels, 1);
  const x = (index) => ((100 * index) / Math.max(1, levels.length - 1)).toFixed(1);
  const y = (number) => (27 - (24 * number) / top).toFixed(1);
  const line = levels.map((number, index) => `${x(index)},${y(number)}`).join(" ");
  const since = formatTime(usageHistory.value.begin);
  return html`<svg class="curve" viewBox="0 0 100 28" preserveAspectRatio="none" role="img"
    aria-label=${`Peak since ${since}: ${Math.max(...levels)} in use`}>
    <polygon points=${`0,28 ${line} 100,28`} />
    ${!seats.uncounted && html`<line x1="0" x2="100" y1=${y(seats.deployed)} y2=${y(seats.deployed)} />`}
    <polyline points=${line} />
  </svg>`;
}
