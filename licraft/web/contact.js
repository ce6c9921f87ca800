// The support contact that an administrator can set for the pool or for one feature.

import { apiRequest, canChange } from "./api.js";
import { ChangeForm, NO_CHANGE, openEditor } from "./dialog.js";
import { html } from "./library.js";
import { pool } from "./state.js";

const LINK = /(https?:\/\/[^\s<>"]*[^\s<>".,;)]|[\w.+-]+@[\w-]+(?:\.[\w-]+)+)/;

/** The contact set for a feature, without falling back to the pool's. For "", the pool's contact. */
function ownContact(feature, { contact = "", contacts = {} } = pool.value) {
  if (!feature) return contact;
  return Object.hasOwn(contacts, feature) ? contacts[feature] : "";
}

export const contactOf = (feature) => ownContact(feature) || ownContact("");

/** Render a text with its email addresses and URLs as links. */
export const LinkedText = ({ text }) =>
  html`<bdi>${text
    .split(LINK)
    .map((part, at) =>
      at % 2 ? html`<a href=${/^https?:/.test(part) ? part : `mailto:${part}`}>${part}</a>` : part,
    )}</bdi>`;

/** The Contact section, with an edit button for administrators. */
export function Contact({ feature = "" }) {
  const heading = feature ? "h3" : "h2";
  const line = contactOf(feature);
  if (!line && !canChange()) return null;
  return html`<${heading}>
      Contact
      ${canChange() && html`<button aria-label="Edit contact" onClick=${() => openContactDialog(feature)}>Edit</button>`}
    <//>
    <p class=${line ? "contact" : "contact soft"}>
      ${line ? html`<${LinkedText} text=${line} />` : "No contact is set."}
    </p>`;
}

const openContactDialog = (feature) => openEditor("v1/pool", pool.value, (state) => html`<${ContactDialog} feature=${feature} ...${state} />`);

function ContactDialog({ feature, current, preview }) {
  const before = ownContact(feature, current);
  const put = (line, basedOn) => apiRequest("v1/pool", { method: "PUT", body: feature ? { contacts: { [feature]: line } } : { contact: line }, basedOn });
  const onConfirm = async ({ line }) => {
    const text = line.value.trim();
    if (text === before) return NO_CHANGE;
    const done = await put(text, current);
    return { message: text ? `Contact set to ${text}.` : "Contact removed.", undo: () => put(before, done) };
  };
  return html`<${ChangeForm} title=${`Contact${feature && ` for ${feature}`}`} submitLabel="Save" preview=${preview} onConfirm=${onConfirm}>
    <label>
      Name, with an email address or phone number
      <input name="line" maxlength="200" defaultValue=${before} autofocus />
    </label>
    <p class="soft">
      Users see the contact in this web UI and in every denial message.
      ${feature ? " Leave it empty to use the pool's contact." : " It is also shown on the sign-in form, which anyone can see."}
    </p>
  <//>`;
}
