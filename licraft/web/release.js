// A user releases a seat of their own, where the policy allows it.

import { ask, mayChange, myName, READER, role, seesFiles, setName } from "./api.js";
import { useAsked } from "./asked.js";
import { Change, open } from "./dialog.js";
import { html } from "./library.js";
import { count } from "./words.js";

const SHOWN = 5;

/** A button for each checkout that a user may release. Administrators take seats back instead. */
export function OwnSeats({ user }) {
  const may = seesFiles() && role.value !== READER && !mayChange();
  const path = may && `v1/releases?${new URLSearchParams({ user })}`;
  const { found } = useAsked(path, ({ kind, client }) => kind === "administration" || client?.user === user);
  const seats = found?.seats.filter((one) => !one.refusal) ?? [];
  return seats.slice(0, SHOWN).map(
    (one) => html`<p key=${one.checkout}>
      ${described(one)}${
        one.releasing
          ? ": released, and free once its program has been notified."
          : html` <button aria-label=${`Release ${described(one)}`} onClick=${() => askToRelease(one)}>Release</button>`
      }
    </p>`,
  );
}

const described = ({ count: seats, feature, client }) =>
  `${count(seats, "seat")} of ${feature}${client.host && ` on ${client.host}`}`;

function askToRelease(one) {
  const act = async ({ user }) => {
    const body = { checkout: one.checkout, user: user.value.trim() };
    await ask("v1/releases", { method: "POST", body });
    if (!myName()) setName(body.user);
    return { said: `Released ${described(one)}. It is free once its program has been notified.` };
  };
  open(
    () => html`<${Change} title=${`Release ${described(one)}?`} does="Release" harm act=${act} anybody>
      <label>Your user name<input name="user" maxlength="128" required defaultValue=${myName()} autofocus /></label>
      <p>
        Release only your own seats. ${one.client.app || "The program"} learns of it at its next heartbeat,
        and may end without saving. The audit log records your name and address.
      </p>
    <//>`,
  );
}
