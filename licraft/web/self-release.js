// Self-release: users release their own seats, where the policy allows it.

import { apiRequest, canChange, canSeeLicenseAndPolicy, myName, READER, role, setName } from "./api.js";
import { ChangeForm, openDialog } from "./dialog.js";
import { html } from "./library.js";
import { useResource } from "./polling.js";
import { describeSeats } from "./products.js";

const MAX_CHECKOUTS = 5;

/** A Release button for each checkout that a user may release. Administrators revoke seats instead. */
export function ReleasableSeats({ user }) {
  const may = canSeeLicenseAndPolicy() && role.value !== READER && !canChange();
  const path = may && `v1/releases?${new URLSearchParams({ user })}`;
  const { result } = useResource(path, ({ kind, client }) => kind === "administration" || client?.user === user);
  const seats = result?.seats.filter((item) => !item.refusal) ?? [];
  return seats.slice(0, MAX_CHECKOUTS).map(
    (item) => html`<p key=${item.checkout}>
      ${describeCheckout(item)}${
        item.releasing
          ? ": released, and will be free once the application has been notified."
          : html` <button aria-label=${`Release ${describeCheckout(item)}`} onClick=${() => confirmRelease(item)}>Release</button>`
      }
    </p>`,
  );
}

const describeCheckout = (item) => `${describeSeats(item)}${item.client.host && ` on ${item.client.host}`}`;

function confirmRelease(item) {
  const onConfirm = async ({ user }) => {
    const body = { checkout: item.checkout, user: user.value.trim() };
    await apiRequest("v1/releases", { method: "POST", body });
    if (!myName()) setName(body.user);
    return { message: `Released ${describeCheckout(item)}. The checkout ends once the application has been notified.` };
  };
  openDialog(
    () => html`<${ChangeForm} title=${`Release ${describeCheckout(item)}?`} submitLabel="Release" dangerous onConfirm=${onConfirm} allowAnyone>
      <label>Your user name<input name="user" maxlength="128" required defaultValue=${myName()} autofocus /></label>
      <p>
        Release only your own seats. ${item.client.app || "The application"} is notified at its next heartbeat
        and may exit without saving. The audit log records your name and address.
      </p>
    <//>`,
  );
}
