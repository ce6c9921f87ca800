// The drawings in the row of a feature: its seats now, and in the last hours.

import { html } from "./library.js";
import { offline, past, used } from "./state.js";
import { figure, moment } from "./words.js";

const NAMED_SERVERS = 4;

/**
 * The seats: a part for each server, as wide as its share, filled as far as it is in use. What is
 * reserved and idle belongs to no server: it is drawn in all idle seats alike.
 */
export function Bar({ seats }) {
  const servers = Object.entries(seats.servers).filter(([, share]) => share.allocated);
  const said = servers.map(
    ([name, share]) => `${name} ${share.in_use} of ${share.allocated} in use`,
  );
  if (seats.free) said.push(`${seats.free} in the free pool`);
  if (seats.reserved) said.push(`${seats.reserved} reserved and idle`);
  if (offline(seats)) said.push(`${offline(seats)} offline`);
  if (seats.booked) said.push(`${seats.booked} booked and idle`);
  const idle = seats.deployed - seats.commuters - seats.in_use;
  const reserved = (100 * seats.reserved) / Math.max(1, idle);
  const named = servers.length <= NAMED_SERVERS;
  const label = said.join(", ") || "no seats";
  return html`<div class="bar" role="img" aria-label=${label} title=${said.join("\n")}>
    ${servers.map(
      ([name, share]) => html`<span key=${name} style=${{ flexGrow: share.allocated }}>
        <i>
          <s style=${{ width: `${(100 * share.in_use) / share.allocated}%` }} />
          <${Kept} percent=${(reserved * (share.allocated - share.in_use)) / share.allocated} />
        </i>
        ${named && html`<small>${name} ${figure(share.in_use)}/${figure(share.allocated)}</small>`}
      </span>`,
    )}
    ${
      seats.free > 0 &&
      html`<span key="/free" class="pool" style=${{ flexGrow: seats.free }}>
      <i><${Kept} percent=${reserved} /></i>
      ${named && html`<small>${seats.free} to share</small>`}
    </span>`
    }
    ${
      offline(seats) > 0 &&
      html`<span key="/offline" style=${{ flexGrow: offline(seats) }}>
      <i><s style=${{ width: "100%" }} /></i>
      ${named && html`<small>offline ${offline(seats)}</small>`}
    </span>`
    }
    ${
      seats.booked > 0 &&
      html`<span key="/booked" style=${{ flexGrow: seats.booked }}>
      <i><${Kept} percent=${100} /></i>
      ${named && html`<small>booked ${seats.booked}</small>`}
    </span>`
    }
  </div>`;
}

/** The part of some seats that is idle, and kept for somebody. */
const Kept = ({ percent }) => percent > 0 && html`<u style=${{ width: `${percent}%` }} />`;

/** The last hours: what was in use, below a line at what was in service. */
export function Curve({ seats }) {
  const known = past.value?.features.get(seats.feature);
  if (!known) return html`<span class="curve" />`;
  const levels = [...known.in_use, used(seats)];
  const top = Math.max(seats.deployed, ...known.in_service, ...levels, 1);
  const x = (index) => ((100 * index) / Math.max(1, levels.length - 1)).toFixed(1);
  const y = (number) => (27 - (24 * number) / top).toFixed(1);
  const line = levels.map((number, index) => `${x(index)},${y(number)}`).join(" ");
  const since = moment(past.value.begin);
  return html`<svg class="curve" viewBox="0 0 100 28" preserveAspectRatio="none" role="img"
    aria-label=${`since ${since} at most ${Math.max(...levels)} in use`}>
    <polygon points=${`0,28 ${line} 100,28`} />
    <line x1="0" x2="100" y1=${y(seats.deployed)} y2=${y(seats.deployed)} />
    <polyline points=${line} />
  </svg>`;
}
