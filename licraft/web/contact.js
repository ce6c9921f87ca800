// Whom to ask: a line that an administrator writes for the pool, or for a feature.

import { ask, mayChange } from "./api.js";
import { Change, open } from "./dialog.js";
import { html } from "./library.js";
import { pool } from "./state.js";

const LINK = /(https?:\/\/[^\s<>"]*[^\s<>".,;)]|[\w.+-]+@[\w-]+(?:\.[\w-]+)+)/;

/** The line of a feature itself, or for "" that of the pool. */
function ownLine(feature) {
  const { contact = "", contacts = {} } = pool.value;
  if (!feature) return contact;
  return Object.hasOwn(contacts, feature) ? contacts[feature] : "";
}

export const contactOf = (feature) => ownLine(feature) || ownLine("");

/** A text whose mail and web addresses are links. */
export const Linked = ({ text }) =>
  html`<bdi>${text
    .split(LINK)
    .map((part, at) =>
      at % 2 ? html`<a href=${/^https?:/.test(part) ? part : `mailto:${part}`}>${part}</a>` : part,
    )}</bdi>`;

/** The line with its heading, and for administrators a way to change it. */
export function Contact({ feature = "" }) {
  const line = contactOf(feature);
  if (!line && !mayChange()) return null;
  return html`<h3>
      Whom to ask
      ${mayChange() && html`<button aria-label="Change whom to ask" onClick=${() => askForContact(feature)}>Change</button>`}
    </h3>
    <p class=${line ? "contact" : "contact soft"}>
      ${line ? html`<${Linked} text=${line} />` : "Nobody is named yet."}
    </p>`;
}

function askForContact(feature) {
  const before = ownLine(feature);
  const put = (line) => {
    const body = feature ? { contacts: { [feature]: line } } : { contact: line };
    return ask("v1/pool", { method: "PUT", body });
  };
  const act = async ({ line }) => {
    const text = line.value.trim();
    await put(text);
    return {
      said: text ? `People are told to ask ${text}.` : "The line is removed.",
      undo: () => put(before),
    };
  };
  open(
    () => html`<${Change} title=${`Whom to ask${feature && ` about ${feature}`}`} does="Save" act=${act}>
      <label>
        A name, with a mail address or a telephone number
        <input name="line" maxlength="200" defaultValue=${before} autofocus />
      </label>
      <p class="soft">
        People see it here, and in each denial.
        ${feature ? " Leave it empty, and the pool's line counts." : " The sign-in form shows it to everybody."}
      </p>
    <//>`,
  );
}
