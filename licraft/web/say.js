// The top of the first view: the sentence, the figures, and each line of trouble.

import { myName } from "./api.js";
import { Asks, useAsks } from "./asks.js";
import { figures, headline } from "./headline.js";
import { html } from "./library.js";
import { Mend } from "./mend.js";
import { pool } from "./state.js";
import { dated } from "./words.js";

export function Say({ brief }) {
  const { bad, rest } = headline();
  const { trouble = [], advice = [] } = pool.value;
  const mine = useAsks().filter(({ client }) => client.user && client.user === myName());
  const item = (kind) => (line) =>
    html`<li class=${kind} key=${line}>${dated(line)} <${Mend} line=${line} /></li>`;
  return html`<section class=${brief ? "say brief" : "say"}>
    <h1 aria-live="polite">${bad && html`<span class="bad">${bad}</span> `}${rest}</h1>
    <p>${figures()}</p>
    <ul class="trouble">
      ${trouble.map(item(""))}${!brief && advice.map(item("advice"))}
    </ul>
    ${!brief && html`<${Asks} title="You are asked for a seat" all=${mine} />`}
  </section>`;
}
