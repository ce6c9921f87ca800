// Confirmation dialogs for simple admin actions: prioritize a request, free offline or booked seats,
// drain a server and set the pool clock.

import { apiRequest } from "./api.js";
import { ChangeForm, openDialog } from "./dialog.js";
import { formatTime } from "./format.js";
import { html } from "./library.js";
import { describeSeats } from "./products.js";

const encode = encodeURIComponent;

/** Build an `onConfirm` handler that sends one request without a body. */
const simpleAction = (method, to, outcome) => () => apiRequest(to, { method }).then(() => outcome);

/** Confirm moving a waiting request to the front of the queue. */
export function confirmMoveToFront(request) {
  const { id, client, feature } = request;
  const who = client.user || "this client";
  openDialog(
    () => html`<${ChangeForm}
      title=${`Move ${who} to the front of the queue?`}
      submitLabel="Move to front"
      onConfirm=${simpleAction("POST", `v1/queue/${encode(id)}/first`, { message: `Moved ${who} to the front of the queue for ${feature}.` })}
    >
      <p>This request for ${describeSeats(request)} will be served next. The other requests will wait longer.</p>
    <//>`,
  );
}

/** Confirm freeing the offline seats of a lost machine. */
export function confirmWriteOff(offline) {
  const { id, client, count: seats, until } = offline;
  const whose = `${client.user || "an unnamed user"}${client.host && ` on ${client.host}`}`;
  openDialog(
    () => html`<${ChangeForm}
      title=${`Write off ${describeSeats(offline)}?`}
      submitLabel="Write off"
      dangerous
      onConfirm=${simpleAction("DELETE", `v1/offline/${encode(id)}`, { message: `Wrote off ${describeSeats(offline)} held by ${whose}.` })}
    >
      <p>
        Do this only if the machine is lost. The ${seats > 1 ? "seats become" : "seat becomes"} available
        immediately, but ${whose} can keep working until ${formatTime(until)}, so usage may exceed your license.
      </p>
    <//>`,
  );
}

/** Confirm ending a job's booking. */
export function confirmEndBooking({ id, client }) {
  openDialog(
    () => html`<${ChangeForm}
      title=${`End the booking of job ${id}${client.user && ` (${client.user})`}?`}
      submitLabel="End booking"
      dangerous
      onConfirm=${simpleAction("DELETE", `v1/bookings/${encode(id)}`, { message: `The booking of job ${id} has ended.` })}
    >
      <p>
        The booking's idle seats of all features are freed immediately. Running applications keep their seats.
        Applications that the job starts later compete for seats like any other client.
      </p>
    <//>`,
  );
}

/** Confirm draining a server, or undraining it if it is already draining. */
export function confirmDrain({ name, state }) {
  const drains = state === "draining";
  const to = (drain) => `v1/servers/${encode(name)}/${drain ? "drain" : "undrain"}`;
  const message = drains ? `${name} is granting seats again.` : `${name} is being drained.`;
  const onConfirm = simpleAction("POST", to(!drains), { message, undo: simpleAction("POST", to(drains)) });
  openDialog(
    () => html`<${ChangeForm}
      title=${drains ? `Undrain ${name}?` : `Drain ${name}?`}
      submitLabel=${drains ? "Undrain" : "Drain"}
      onConfirm=${onConfirm}
    >
      <p>
        ${
          drains
            ? "The server will grant seats again, and will borrow them as its clients request them."
            : "The server stops granting seats, and its seats and clients move to the other servers. No client loses a seat."
        }
      </p>
    <//>`,
  );
}

/** Confirm setting the pool clock to the clock of the connected server. */
export function confirmSetClock(server) {
  const onConfirm = async () => {
    const { set_back, ahead } = await apiRequest("v1/clock", { method: "POST" });
    if (set_back === 0) return { message: "Nothing was changed: the pool's clock has no recent jump to undo." };
    if (ahead) return { message: `The pool's clock was set back as far as allowed. It is still ahead of the clock on ${server}.` };
    return { message: `The pool's clock now matches the clock on ${server}.` };
  };
  openDialog(
    () => html`<${ChangeForm} title=${`Set the pool's clock from ${server}?`} submitLabel="Set clock" onConfirm=${onConfirm}>
      <p>Do this only if the clock on ${server} is correct. It shows ${formatTime()}. The pool's clock determines when licenses start and expire.</p>
    <//>`,
  );
}
