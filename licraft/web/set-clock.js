// The dialog that sets the pool clock.

import { apiRequest } from "./api.js";
import { ChangeForm, openDialog } from "./dialog.js";
import { formatTime } from "./format.js";
import { html } from "./library.js";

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
