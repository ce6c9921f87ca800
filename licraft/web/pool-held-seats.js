// Pool-held seats: seats that are checked out for offline use or booked for a job.

import { canChange, canSeeNames } from "./api.js";
import { Cards } from "./cards.js";
import { confirmChange } from "./changes.js";
import { ClientName } from "./client-name.js";
import { formatTime } from "./format.js";
import { html } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";
import { describeSeats } from "./products.js";
import { withFilter } from "./search.js";

const POLL_MS = 15_000;

const isRelevant = ({ kind }) => kind === "offline" || kind === "administration";

export const useOffline = (filter) => useResource(canSeeNames() && withFilter("v1/offline", filter), isRelevant, { intervalMs: POLL_MS });
export const useBookings = (filter) => useResource(canSeeNames() && withFilter("v1/bookings", filter), isRelevant);

/** List the offline checkouts that pass `test`. */
export function OfflineSeats({ resource, test, withFeature = false }) {
  const card = (seats) => html`<div>
      <${ClientName} client=${seats.client} /> has ${describeSeats(seats, withFeature)} until${" "}
      ${formatTime(seats.until)}
      ${seats.shortened && html`<p class="soft small">Shorter than requested: ${seats.shortened}</p>`}
      ${seats.written_off > 0 && html`<p class="wait">Written off: counted as free, but may still be in use.</p>`}
    </div>
    ${
      canChange() &&
      !seats.written_off &&
      html`<button
        aria-label=${`Write off the offline seats of ${seats.client.user || "an unnamed user"}`}
        onClick=${() => confirmChange("write-off", { id: seats.id })}
      >
        Write off
      </button>`
    }`;
  return html`<${Cards} title="Offline" all=${resource.result?.seats.filter(test) ?? []} card=${card} />
    <${LoadStatus} resource=${resource} what="the offline seats" quiet />`;
}

/** Convert one feature of a booking to the form of a checkout: its units, labeled with the product. */
export const bookedSeats = ({ name, count, used, paid, units_used: unitsUsed }) =>
  paid
    ? { ...paid, used, idle: paid.count - unitsUsed, product: { feature: name, count } }
    : { feature: name, count, used, idle: count - used };

/** List the bookings that pass `test`. A booking appears, and is tested, once for each of its features. */
export function Bookings({ resource, test, withFeature = false }) {
  const all = (resource.result?.bookings ?? []).flatMap((booking) =>
    booking.features.map((part) => ({ ...booking, ...bookedSeats(part) })),
  );
  const card = (booking) => html`<div>
      Job <b>${booking.id}</b>${booking.client.user && ` (${booking.client.user})`}:${" "}
      ${bookingStatus(booking, withFeature)}
    </div>
    ${
      canChange() &&
      html`<button aria-label=${`End the booking of job ${booking.id}`} onClick=${() => confirmChange("end-booking", { id: booking.id })}>
        End
      </button>`
    }`;
  return html`<${Cards} title="Booked" all=${all.filter(test)} card=${card} />
    <${LoadStatus} resource=${resource} what="the bookings" quiet />`;
}

/** Describe how much of a booking is in use, or when it starts. */
function bookingStatus(booking, withFeature) {
  const seats = describeSeats(booking, withFeature);
  if (booking.state === "planned") return `${seats} from ${formatTime(booking.from)}`;
  if (booking.state === "waiting") return `waiting for ${seats}`;
  return `using ${booking.used} of ${seats} until ${formatTime(booking.until)}`;
}
