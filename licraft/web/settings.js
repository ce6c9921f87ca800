// The view of the pool's settings: whom to ask, what guests see, administrators, notices, export.

import { address } from "./address.js";
import { Administrators } from "./administrators.js";
import { ask, mayChange } from "./api.js";
import { Contact } from "./contact.js";
import { Definitions } from "./definitions.js";
import { Change, open } from "./dialog.js";
import { html } from "./library.js";
import { Notices } from "./notices.js";
import { pool } from "./state.js";

/** The settings `public` and `public_names`, and what they show without a token. */
const SIGHTS = [
  [{ public: false, public_names: false }, "nothing but whom to ask"],
  [{ public: true, public_names: false }, "the seats, the queue and the denials, without names"],
  [{ public: true, public_names: true }, "the seats, the queue and the denials, with names"],
];

const sight = () => (pool.value.public ? (pool.value.public_names ? 2 : 1) : 0);

export const Settings = () =>
  html`<h1 class="heading">Settings</h1>
    <section class="box side"><${Contact} /></section>
    <section class="box side">
      <h3>
        Without a token
        ${mayChange() && html`<button aria-label="Change what guests see" onClick=${askForSight}>Change</button>`}
      </h3>
      <p>Everybody who reaches a server sees ${SIGHTS[sight()][1]}.</p>
      <p class="small"><a href=${address({ wall: 1 })}>The view for a screen on the wall</a></p>
    </section>
    <section class="box side"><${Administrators} /></section>
    <section class="box side"><${Notices} /></section>
    <section class="box side"><${Definitions} /></section>`;

function askForSight() {
  const before = sight();
  const put = (at) => ask("v1/pool", { method: "PUT", body: SIGHTS[at][0] });
  const act = async ({ sees }) => {
    await put(sees.value);
    return {
      said: `Without a token people see ${SIGHTS[sees.value][1]}.`,
      undo: () => put(before),
    };
  };
  open(
    () => html`<${Change} title="Without a token people see" does="Save" act=${act}>
      ${SIGHTS.map(
        ([, label], at) => html`<label class="inline">
          <input type="radio" name="sees" value=${at} defaultChecked=${at === before} />${label}
        </label>`,
      )}
    <//>`,
  );
}
