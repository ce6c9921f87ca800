// How a feature's seats are distributed among the servers, and the dialog that changes the distribution.

import { apiRequest, canChange } from "./api.js";
import { ChangeForm, NO_CHANGE, openEditor } from "./dialog.js";
import { formatNumber, formatPercent } from "./format.js";
import { html, useState } from "./library.js";
import { formatAmount } from "./seat-counts.js";
import { hasOneServer } from "./state.js";

/** A table of each server's seats in use, allocation and target. */
export function Distribution({ seats }) {
  if (hasOneServer.value) return null;
  const servers = Object.entries(seats.servers);
  const targets = servers.some(([, share]) => share.target !== null);
  return html`<h3>
      Distribution
      ${canChange() && !seats.uncounted && html`<button aria-label="Edit distribution" onClick=${() => openDistributionDialog(seats)}>Edit</button>`}
    </h3>
    <table class="small">
      <thead>
        <tr>
          <th>Server</th>
          <th class="number">In use</th>
          <th class="number">Allocated</th>
          ${targets && html`<th class="number">Target</th>`}
        </tr>
      </thead>
      <tbody>
        ${servers.map(
          ([name, share]) => html`<tr key=${name}>
            <td>${name}</td>
            <td class="number">${formatNumber(share.in_use)}</td>
            <td class="number">${seats.uncounted ? "no limit" : formatNumber(share.allocated)}</td>
            ${targets && html`<td class="number">${formatNumber(share.target ?? 0)}</td>`}
          </tr>`,
        )}
      </tbody>
    </table>
    ${seats.counts.leveled > 0 && html`<p class="soft small">Leveled products use another ${formatAmount(seats, seats.counts.leveled)}, on no particular server.</p>`}`;
}

/** Open the dialog that sets a feature's distribution and borrowing threshold. */
export const openDistributionDialog = ({ feature }) => openEditor(`v1/features/${encodeURIComponent(feature)}`, null, DistributionDialog);

function DistributionDialog({ first: seats, current: latest, preview }) {
  const names = Object.keys(seats.servers);
  const now = names.map((name) => seats.servers[name].target ?? seats.servers[name].allocated);
  const [shares, setShares] = useState(now);
  const sum = shares.reduce((all, share) => all + share, 0);
  const hasDistribution = seats.servers[names[0]].target !== null;
  // Without a threshold for the feature, the license file or each server's configuration decides.
  const thresholds = [...new Set(Object.values(seats.servers).map((share) => share.threshold))].toSorted((a, b) => a - b);
  const current = seats.borrowing.threshold ?? (thresholds.length === 1 ? thresholds[0] : null);
  const percent = current === null ? "" : formatPercent(current);
  const named = (all) => Object.fromEntries(names.map((name, at) => [name, all[at]]));
  const put = (part, body, basedOn) => apiRequest(`v1/features/${encodeURIComponent(seats.feature)}/${part}`, { method: "PUT", body, basedOn });
  const onConfirm = async ({ threshold: { value } }) => {
    const sharesEdited = shares.some((share, at) => share !== now[at]);
    const thresholdEdited = Number(value) !== Number(percent);
    if (!sharesEdited && !thresholdEdited) return NO_CHANGE;
    const set = async (distribution, threshold, [forShares, forThreshold]) => [
      sharesEdited && (await put("distribution", { distribution }, forShares)),
      thresholdEdited &&
        (await put("borrowing", { threshold }, forThreshold).catch((error) => {
          if (sharesEdited) error.message = `The distribution was saved. As for the threshold, ${error.message}`;
          throw error;
        })),
    ];
    const done = await set(named(shares), value ? value / 100 : null, [latest, latest]);
    const targets = names.map((name) => latest.servers[name]?.target ?? null);
    const saved = [
      sharesEdited && `Distribution of ${seats.feature} saved: ${names.map((name, at) => `${name} ${shares[at]}`).join(", ")}.`,
      thresholdEdited && `Borrowing threshold of ${seats.feature} ${value ? `set to ${value}%` : "reset to the default"}.`,
    ];
    return { message: saved.filter(Boolean).join(" "), undo: () => set(targets[0] === null ? null : named(targets), latest.borrowing.threshold, done) };
  };
  const left = seats.deployed - sum;
  const rest = left > 0 ? `, leaving ${formatNumber(left)} in the free pool` : "";
  return html`<${ChangeForm} title=${`Distribution of ${seats.feature}`} submitLabel="Save" preview=${preview} onConfirm=${onConfirm}>
    <p class="soft">
      ${hasDistribution ? "These are the servers' targets." : "No distribution is set, so these are the current allocations."} If you
      change them, unused seats move immediately, and the others when they are checked in. No client loses a seat.
    </p>
    <div class="shares">
      ${names.map(
        (name, at) => html`<label key=${name}>
          ${name}
          <input
            type="number"
            name=${`share-${name}`}
            min="0"
            max=${seats.deployed}
            required
            value=${shares[at]}
            onInput=${(event) => setShares(shares.with(at, event.target.valueAsNumber || 0))}
          />
        </label>`,
      )}
    </div>
    <p class=${left < 0 ? "bad" : "soft"}>
      ${formatNumber(sum)} of ${formatAmount(seats, seats.deployed)} assigned${rest}
    </p>
    <label>
      Borrowing threshold (%): a server borrows when more than this share of its seats is in use
      <input
        type="number"
        name="threshold"
        min="1"
        max="100"
        step="any"
        defaultValue=${percent}
        placeholder=${thresholds.length > 1 ? `Differs by server: ${thresholds.map(formatPercent).join(", ")}` : "Default"}
      />
      <small class="soft">${seats.borrowing.threshold === null ? "This is the default." : "Clear the field to restore the default."}</small>
    </label>
  <//>`;
}
