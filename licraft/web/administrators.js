// Settings: named administrators, each with a personal token and a role.

import { ADMINISTRATOR, apiRequest, canChange, READER, roleLabel } from "./api.js";
import { ChangeForm, openDialog, openEditor } from "./dialog.js";
import { formatTime } from "./format.js";
import { html, useState } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";

const PATH = "v1/administrators";

export function Administrators() {
  const resource = useResource(PATH, ({ kind }) => kind === "administration", { intervalMs: 30_000 });
  const [created, setCreated] = useState(null);
  const all = resource.result?.administrators;
  return html`<h2>
      Administrators
      ${canChange() && html`<button aria-label="Add an administrator" onClick=${() => openAddDialog(setCreated)}>Add</button>`}
    </h2>
    <${LoadStatus} resource=${resource} what="the administrators" />
    ${all?.length === 0 && html`<p class="soft">Create a personal token for each administrator, so that the audit log records their names.</p>`}
    <ul class="lines">
      ${all?.map(
        ({ name, role, since }) => html`<li key=${name}>
          <b>${name}</b> <span class="soft">${roleLabel(role)}, added ${formatTime(since)}</span>
          ${
            canChange() &&
            html`<button class="end" aria-label=${`Remove ${name}`} onClick=${() => openRemoveDialog(name, resource.result)}>Remove</button>`
          }
        </li>`,
      )}
    </ul>
    ${
      created &&
      all?.some(({ name }) => name === created.name) &&
      html`<label class="made">
        Token for ${created.name}. Copy it now: it will not be shown again.
        <input readonly value=${created.token} onFocus=${(event) => event.target.select()} />
      </label>`
    }`;
}

function openAddDialog(show) {
  const onConfirm = async ({ called, rights }) => {
    const created = await apiRequest(PATH, {
      method: "POST",
      body: { name: called.value.trim(), role: rights.value },
    });
    show(created);
    return { message: `Created a token for ${created.name}. Copy it from this page.` };
  };
  openDialog(
    () => html`<${ChangeForm} title="Add an administrator" submitLabel="Create token" onConfirm=${onConfirm}>
      <label>Name<input name="called" maxlength="64" required autocomplete="off" autofocus /></label>
      <label>
        Role
        <select name="rights">
          <option value=${ADMINISTRATOR}>Full access: can change the pool</option>
          <option value=${READER}>Read-only: can view, but not change</option>
        </select>
      </label>
    <//>`,
  );
}

function openRemoveDialog(name, shown) {
  const remove = (basedOn) => apiRequest(`${PATH}/${encodeURIComponent(name)}`, { method: "DELETE", basedOn }).then(() => ({ message: `Revoked the token of ${name}.` }));
  openEditor(PATH, shown, ({ current, preview }) => html`<${ChangeForm} title=${`Remove ${name}?`} submitLabel="Remove" dangerous preview=${preview} onConfirm=${() => remove(current)}>
    <p>This immediately revokes the administrator's token on all servers.</p>
  <//>`);
}
