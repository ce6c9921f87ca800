// The Holders view: the checkouts of all features.

import { canSeeNames } from "./api.js";
import { Filters } from "./filters.js";
import { Holders, useHolders } from "./holders.js";
import { html } from "./library.js";
import { updateView, view } from "./router.js";
import { parseSearch } from "./search.js";

export function HoldersView() {
  const { show, user = "" } = view.value;
  const { text, filter, is } = parseSearch(canSeeNames() ? user : "");
  const silent = show === "silent" || is.includes("silent");
  const resource = useHolders("", text, { silent, filter });
  const noMatches = text ? `No holders match “${text}”.` : "No seats are checked out.";
  return html`<h1 class="heading">Seat holders</h1>
    <${Filters} all=${{ "": "All", silent: "Unresponsive" }}>
      ${
        canSeeNames() &&
        html`<input
          type="search"
          placeholder="Filter by user or host"
          aria-label="Filter by user or host"
          maxlength="100"
          value=${user}
          onInput=${(event) => updateView({ user: event.target.value }, { typing: true })}
        />`
      }
    <//>
    <section class="box everybody">
      <${Holders} resource=${resource} label="Who has seats" emptyText=${silent ? "No unresponsive clients." : noMatches} onlySilent=${silent} byMachine=${silent || Boolean(text)} />
    </section>`;
}
