// The seats of a feature at each server, and how an administrator shares them out.

import { ask, mayChange } from "./api.js";
import { Change, open } from "./dialog.js";
import { html, useState } from "./library.js";
import { count, figure } from "./words.js";

/** The seats of each server. */
export function Shares({ seats }) {
  const servers = Object.entries(seats.servers);
  const targets = servers.some(([, share]) => share.target !== null);
  return html`<h3>
      Distribution
      ${mayChange() && html`<button aria-label="Change the distribution" onClick=${() => askToShare(seats)}>Change</button>`}
    </h3>
    <table class="small">
      <thead>
        <tr>
          <th>Server</th>
          <th class="number">In use</th>
          <th class="number">Has</th>
          ${targets && html`<th class="number">Should have</th>`}
        </tr>
      </thead>
      <tbody>
        ${servers.map(
          ([name, share]) => html`<tr key=${name}>
            <td>${name}</td>
            <td class="number">${figure(share.in_use)}</td>
            <td class="number">${figure(share.allocated)}</td>
            ${targets && html`<td class="number">${figure(share.target ?? 0)}</td>`}
          </tr>`,
        )}
      </tbody>
    </table>`;
}

/** Set the distribution of a feature, and when its servers borrow. */
const askToShare = (seats) => open(() => html`<${Share} seats=${seats} />`);

function Share({ seats }) {
  const names = Object.keys(seats.servers);
  const now = names.map((name) => seats.servers[name].target ?? seats.servers[name].allocated);
  const [shares, setShares] = useState(now);
  const sum = shares.reduce((all, share) => all + share, 0);
  const percent = seats.borrowing.threshold && Math.round(100 * seats.borrowing.threshold);
  const even = seats.servers[names[0]].target === null;
  const named = (all) => Object.fromEntries(names.map((name, at) => [name, all[at]]));
  const put = (part, body) =>
    ask(`v1/features/${encodeURIComponent(seats.feature)}/${part}`, { method: "PUT", body });
  const act = async ({ threshold }) => {
    const wish = threshold.value ? Number(threshold.value) : null;
    const moves = even || shares.some((share, at) => share !== now[at]);
    const set = async (distribution, share) => {
      if (moves) await put("distribution", { distribution });
      if (wish !== percent) await put("borrowing", { threshold: share });
    };
    await set(named(shares), wish && wish / 100);
    return {
      said: `${seats.feature} is shared out: ${names.map((name, at) => `${name} ${shares[at]}`).join(", ")}.`,
      undo: () => set(even ? null : named(now), seats.borrowing.threshold),
    };
  };
  const left = seats.deployed - sum;
  const rest = left > 0 ? `: the other ${figure(left)} stay in the free pool` : "";
  return html`<${Change} title=${`Distribution of ${seats.feature}`} does="Share out" act=${act}>
    <p class="soft">Unused seats move at once, the others when they are given back. Nobody loses a seat.</p>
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
      ${count(sum, "seat")} of ${figure(seats.deployed)}${rest}
    </p>
    <label>
      A server borrows when more than this share of its seats is in use, in per cent
      <input
        type="number"
        name="threshold"
        min="1"
        max="100"
        defaultValue=${percent ?? ""}
        placeholder="as its configuration says"
      />
    </label>
  <//>`;
}
