// The view of all holders, of whichever feature.

import { view } from "./address.js";
import { Filters } from "./filters.js";
import { Holders, useHolders } from "./holders.js";
import { html } from "./library.js";

export function Everybody() {
  const silent = view.value.show === "silent";
  const asked = useHolders("", "", { all: silent });
  return html`<h1 class="heading">Who has seats</h1>
    <${Filters} all=${{ "": "All", silent: "Silent" }} />
    <section class="box everybody">
      <${Holders}
        asked=${asked}
        label="Who has seats"
        none=${silent ? "No program is silent." : "Nobody has a seat."}
        onlySilent=${silent}
      />
    </section>`;
}
