// The seats of a feature that the pool keeps for somebody: used offline, or booked for a job.

import { mayChange, seesNames } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { Cards } from "./cards.js";
import { askToEndBooking, askToWriteOff } from "./changes.js";
import { html } from "./library.js";
import { Who } from "./who.js";
import { count, moment } from "./words.js";

const EACH_MS = 15_000;

const changed = ({ kind }) => kind === "offline" || kind === "administration";

export const useOffline = () => useAsked(seesNames() && "v1/offline", changed, { each: EACH_MS });
export const useBookings = () => useAsked(seesNames() && "v1/bookings", changed);

/** The offline seats of an answer that pass a `test`. */
export function Offline({ asked, test, withFeature = false }) {
  const card = (seats) => html`<div>
      <${Who} client=${seats.client} /> has ${count(seats.count, "seat")}${withFeature && ` of ${seats.feature}`} until${" "}
      ${moment(seats.until)}
      ${seats.written_off > 0 && html`<p class="wait">Written off: counts as free, and may still be used.</p>`}
    </div>
    ${
      mayChange() &&
      !seats.written_off &&
      html`<button
        aria-label=${`Write off what ${seats.client.user || "somebody"} has offline`}
        onClick=${() => askToWriteOff(seats)}
      >
        Write off
      </button>`
    }`;
  return html`<${Cards} title="Offline" all=${asked.found?.seats.filter(test) ?? []} card=${card} />
    <${Unread} asked=${asked} what="the offline seats" quiet />`;
}

/** The bookings of an answer that pass a `test`, which gets each with one of its features. */
export function Bookings({ asked, test, withFeature = false }) {
  const all = (asked.found?.bookings ?? []).flatMap((booking) =>
    booking.features.map((part) => ({ ...booking, ...part, feature: part.name })),
  );
  const card = (booking) => html`<div>
      Job <b>${booking.id}</b>${booking.client.user && ` of ${booking.client.user}`}:${" "}
      ${stateOf(booking, withFeature)}
    </div>
    ${
      mayChange() &&
      html`<button aria-label=${`End the booking of job ${booking.id}`} onClick=${() => askToEndBooking(booking)}>
        End
      </button>`
    }`;
  return html`<${Cards} title="Booked" all=${all.filter(test)} card=${card} />
    <${Unread} asked=${asked} what="the bookings" quiet />`;
}

/** How much of a booking is used, or when it begins. */
function stateOf(booking, withFeature) {
  const seats = count(booking.count, "seat") + (withFeature ? ` of ${booking.feature}` : "");
  if (booking.state === "planned") return `${seats} from ${moment(booking.from)}`;
  if (booking.state === "waiting") return `waits for ${seats}`;
  return `uses ${booking.used} of ${seats} until ${moment(booking.until)}`;
}
