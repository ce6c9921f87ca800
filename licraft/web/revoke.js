// Dialogs that revoke one checkout, or all checkouts of a user or host.

import { ApiError, apiRequest } from "./api.js";
import { ChangeForm, openDialog } from "./dialog.js";
import { formatCount, formatList } from "./format.js";
import { html, useState } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";
import { describeSeats, formatRequested, formatTotalUnits, requested, totalRequested } from "./products.js";
import { queryWithSites, siteSuffix, UnreachedSites } from "./site-coverage.js";
import { competesForSeats } from "./wait-reasons.js";

/** Revoke a checkout. Returns false if it had already ended. */
async function revoke(id) {
  try {
    await apiRequest(`v1/authorizations/${encodeURIComponent(id)}`, { method: "DELETE" });
    return true;
  } catch (error) {
    if (error instanceof ApiError && error.code === "not_found") return false;
    throw error;
  }
}

/** Format seat counts per feature, such as `3 of cad and 2 of sim (50 units)`. */
export const formatSeatsByFeature = (all) =>
  formatList(
    [...Map.groupBy(all, (item) => requested(item).feature)].map(([name, some]) => {
      const paid = formatTotalUnits(some);
      return `${totalRequested(some)} of ${name}${paid && ` (${paid})`}`;
    }),
    5,
  );

export function confirmRevoke(checkout) {
  const { id, client, feature, count: seats } = checkout;
  const who = (client.user || "an unnamed user") + siteSuffix(checkout);
  const what = describeSeats(checkout);
  // The other checkouts of a leveled group may still need the units.
  const freed = checkout.product ? "any units that this frees" : `the ${seats > 1 ? "seats" : "seat"}`;
  const onConfirm = async (_, signal) => {
    const queue = await apiRequest(`v1/queue?${queryWithSites({ feature })}`);
    signal.throwIfAborted();
    if (!(await revoke(id))) return { message: `The checkout of ${who} had already ended.` };
    const next = queue.waiting.find(competesForSeats)?.client.user;
    return { message: `Revoked ${what} from ${who}.${next ? ` Next in the queue: ${next}.` : ""}` };
  };
  openDialog(
    () => html`<${ChangeForm} title=${`Revoke ${what} from ${who}?`} submitLabel="Revoke" dangerous onConfirm=${onConfirm}>
      <p>
        ${client.app || "The application"}${client.host && ` on ${client.host}`} is notified at its next heartbeat
        and may exit without saving. Waiting requests get ${freed} immediately.
      </p>
    <//>`,
  );
}

/** Confirm revoking all checkouts whose `field` ("user" or "host") equals `name`. */
export const confirmRevokeAll = (field, name) =>
  openDialog(() => html`<${RevokeAllDialog} field=${field} name=${name} />`);

function RevokeAllDialog({ field, name }) {
  const resource = useResource(`v1/authorizations?${queryWithSites({ search: name })}`, () => false);
  const [left, setLeft] = useState(0);
  const all = resource.result?.authorizations.filter((item) => item.client[field] === name) ?? [];
  const onConfirm = async (_, signal) => {
    const revoked = [];
    try {
      for (const [at, item] of all.entries()) {
        if (signal.aborted) return { message: `Canceled after revoking ${formatRequested(revoked)} from ${name}. ${formatCount(all.length - at, "checkout")} not revoked.` };
        setLeft(all.length - at);
        if (await revoke(item.id)) revoked.push(item);
      }
    } finally {
      setLeft(0);
    }
    if (!revoked.length) return { message: `The checkouts of ${name} had already ended.` };
    return {
      message: `Revoked ${formatRequested(revoked)} from ${name}: ${formatSeatsByFeature(revoked)}.`,
    };
  };
  const submitLabel = all.length > 0 && `Revoke ${formatRequested(all)}`;
  return html`<${ChangeForm} title=${`Revoke all seats of ${name}?`} submitLabel=${submitLabel} dangerous onConfirm=${onConfirm}>
    <${LoadStatus} resource=${resource} what="the seats" />
    <${UnreachedSites} result=${resource.result} what="Seats" />
    ${resource.result && !submitLabel && !resource.result.unreached?.length && html`<p>${name} no longer holds any seats.</p>`}
    ${
      submitLabel &&
      html`<p>
        Seats: ${formatSeatsByFeature(all)}. The applications are notified at their next heartbeat and may exit without saving.
      </p>`
    }
    <p class="soft" role="status">${left > 0 && `${formatCount(left, "checkout")} remaining…`}</p>
  <//>`;
}
