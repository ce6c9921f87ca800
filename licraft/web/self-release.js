// Self-release: users release their own seats, where the policy allows it.

import { CLIENT, myName, role, setName } from "./api.js";
import { makeChange, PreviewedChange } from "./changes.js";
import { openDialog } from "./dialog.js";
import { formatTime } from "./format.js";
import { html } from "./library.js";
import { useResource } from "./polling.js";
import { describeSeats } from "./products.js";

const MAX_CHECKOUTS = 5;

/** A Release button for each of the checkouts `holds` that a user may release. Administrators revoke seats instead. */
export function ReleasableSeats({ user, holds }) {
  const path = role.value === CLIENT && `v1/releases?${new URLSearchParams({ user })}`;
  const { result } = useResource(path, ({ kind, client }) => kind === "administration" || client?.user === user);
  const own = new Map(result?.seats.filter((item) => !item.refusal).map((item) => [item.checkout, item]));
  return holds.filter(({ id }) => own.has(id)).slice(0, MAX_CHECKOUTS).map(
    (item) => html`<p key=${item.id}>
      ${describeCheckout(item)}, last heartbeat at <span aria-live="off">${formatTime(item.last_heartbeat)}</span>${
        own.get(item.id).releasing
          ? ": released, but not free yet."
          : html` <button aria-label=${`Release ${describeCheckout(item)}`} onClick=${() => confirmRelease(item.id)}>Release</button>`
      }
    </p>`,
  );
}

function describeCheckout(item) {
  const { host, app, pid } = item.client;
  const details = [app, pid && `process ${pid}`, `since ${formatTime(item.granted_at, { seconds: true })}`];
  return `${describeSeats(item)}${host && ` on ${host}`} (${details.filter(Boolean).join(", ")})`;
}

function confirmRelease(id) {
  const path = `v1/releases/${encodeURIComponent(id)}`;
  const onConfirm = async (preview, fields) => {
    const user = fields.user.value.trim();
    const result = await makeChange(`${path}?${new URLSearchParams({ user })}`, preview);
    if (!myName()) setName(user);
    return result;
  };
  openDialog(
    () => html`<${PreviewedChange} path=${path} label="Release" dangerous onConfirm=${onConfirm} allowAnyone>
      <label>Your user name<input name="user" maxlength="128" required defaultValue=${myName()} autofocus /></label>
      <p class="soft small">Release only your own seats. The audit log records your name and address.</p>
    <//>`,
  );
}
