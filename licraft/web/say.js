// The top of the first view: the sentence, the figures, and each line of trouble.

import { myName } from "./api.js";
import { Asks, useAsks } from "./asks.js";
import { figures, headline } from "./headline.js";
import { html } from "./library.js";
import { concerns, Concerns } from "./mend.js";

export function Say({ brief }) {
  const { bad, rest } = headline();
  const mine = useAsks().filter(({ client }) => client.user && client.user === myName());
  return html`<section class=${brief ? "say brief" : "say"}>
    <h1 aria-live="polite">${bad && html`<span class="bad">${bad}</span> `}${rest}</h1>
    <p>${figures()}</p>
    <${Concerns} all=${concerns().filter(({ kind }) => !(brief && kind))} />
    ${!brief && html`<${Asks} title="You are asked for a seat" all=${mine} />`}
  </section>`;
}
