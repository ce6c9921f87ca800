// The view of all holders, of whichever feature.

import { adjust, view } from "./address.js";
import { seesNames } from "./api.js";
import { Filters } from "./filters.js";
import { Holders, useHolders } from "./holders.js";
import { html } from "./library.js";
import { understand } from "./search.js";

export function Everybody() {
  const { show, user = "" } = view.value;
  const { text, field, is } = understand(seesNames() ? user : "");
  const silent = show === "silent" || is.includes("silent");
  const asked = useHolders("", text, { silent, field });
  const nobody = text ? `Nobody who has a seat fits “${text}”.` : "Nobody has a seat.";
  return html`<h1 class="heading">Who has seats</h1>
    <${Filters} all=${{ "": "All", silent: "Silent" }}>
      ${
        seesNames() &&
        html`<input
          type="search"
          placeholder="Filter by user or machine"
          aria-label="Filter by user or machine"
          maxlength="100"
          value=${user}
          onInput=${(event) => adjust({ user: event.target.value }, { typing: true })}
        />`
      }
    <//>
    <section class="box everybody">
      <${Holders} asked=${asked} label="Who has seats" none=${silent ? "No program is silent." : nobody} onlySilent=${silent} byMachine=${silent || Boolean(text)} />
    </section>`;
}
