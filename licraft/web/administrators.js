// The people who sign in as themselves, each with a token and a role.

import { ADMINISTRATOR, ask, mayChange, READER } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { Change, open } from "./dialog.js";
import { html, useState } from "./library.js";
import { moment } from "./words.js";

const PATH = "v1/administrators";

export function Administrators() {
  const asked = useAsked(PATH, ({ kind }) => kind === "administration", { each: 30_000 });
  const [made, setMade] = useState(null);
  const all = asked.found?.administrators;
  return html`<h3>
      Administrators
      ${mayChange() && html`<button aria-label="Add an administrator" onClick=${() => askToAdd(setMade)}>Add</button>`}
    </h3>
    <${Unread} asked=${asked} what="the administrators" />
    ${all?.length === 0 && html`<p class="soft">Give each one a token, and the audit log has their names.</p>`}
    <ul class="lines">
      ${all?.map(
        ({ name, role, since }) => html`<li key=${name}>
          <b>${name}</b> <span class="soft">${role}, since ${moment(since)}</span>
          ${
            mayChange() &&
            html`<button class="end" aria-label=${`Remove ${name}`} onClick=${() => askToRemove(name)}>Remove</button>`
          }
        </li>`,
      )}
    </ul>
    ${
      made &&
      html`<label class="made">
        The token of ${made.name}. Copy it now: it is not shown again.
        <input readonly value=${made.token} onFocus=${(event) => event.target.select()} />
      </label>`
    }`;
}

function askToAdd(show) {
  const act = async ({ called, rights }) => {
    const made = await ask(PATH, {
      method: "POST",
      body: { name: called.value.trim(), role: rights.value },
    });
    show(made);
    return { said: `${made.name} has a token now. Copy it from this page.` };
  };
  open(
    () => html`<${Change} title="A new administrator" does="Make a token" act=${act}>
      <label>Name<input name="called" maxlength="64" required autocomplete="off" autofocus /></label>
      <label>
        Role
        <select name="rights">
          <option value=${ADMINISTRATOR}>administers: changes the pool</option>
          <option value=${READER}>reads: sees everything, changes nothing</option>
        </select>
      </label>
    <//>`,
  );
}

function askToRemove(name) {
  const act = async () => {
    await ask(`${PATH}/${encodeURIComponent(name)}`, { method: "DELETE" });
    return { said: `The token of ${name} is no longer valid.` };
  };
  open(
    () => html`<${Change} title=${`Remove ${name}?`} does="Remove" harm act=${act}>
      <p>The token ends at once, at all servers.</p>
    <//>`,
  );
}
