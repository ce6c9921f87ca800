// Settings: named administrators, each with a personal token and a role.

import { ADMINISTRATOR, apiRequest, canChange, HELPDESK, me, READER, roleLabel } from "./api.js";
import { now } from "./clock.js";
import { ChangeForm, KEEP_OPEN, openDialog, openEditor } from "./dialog.js";
import { formatTime } from "./format.js";
import { html, useState } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";

const PATH = "v1/administrators";
const DAY_S = 86400;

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
        ({ name, role, since, expires }) => html`<li key=${name}>
          <b>${name}</b> <span class="soft">${roleLabel(role)}, added ${formatTime(since)}${expires && describeEnd(expires)}</span>
          ${
            canChange() &&
            html`<button class="end" aria-label=${`Remove ${name}`} onClick=${() => openRemoveDialog(name, resource.result)}>Remove</button>`
          }
        </li>`,
      )}
    </ul>
    ${created && all?.some(({ name }) => name === created.name) && html`<${NewToken} ...${created} />`}`;
}

const describeEnd = (expires) => `, ${Date.parse(expires) > now() ? "expires" : "expired"} ${formatTime(expires)}`;

const NewToken = ({ name, token, expires }) =>
  html`<label class="made">
    Token for ${name}${expires && describeEnd(expires)}. Copy it now: it will not be shown again.
    <input readonly value=${token} onFocus=${(event) => event.target.select()} />
  </label>`;

const Lifetime = () =>
  html`<label>Days until it expires<input name="expires_in" type="number" min="1" max=${me.value.subject ? 30 : 3650} placeholder=${me.value.subject ? "30" : "as long as your own token"} /></label>`;

const createToken = (name, role, { expires_in: days }) =>
  apiRequest(PATH, { method: "POST", body: { name, role, expires_in: days.value * DAY_S || undefined } });

/** Let someone who has signed in with a company account create a token for the command line. */
export function openOwnTokenDialog() {
  const { name, role } = me.value;
  openDialog(function OwnToken() {
    const [created, setCreated] = useState(null);
    const onConfirm = async (fields) => {
      setCreated(await createToken(name, role, fields));
      return KEEP_OPEN;
    };
    return html`<${ChangeForm} title="Token for the command line" submitLabel=${!created && "Create token"} onConfirm=${onConfirm} allowAnyone=${Boolean(me.value.subject)}>
      ${
        created
          ? html`<${NewToken} ...${created} /><p class="soft">Put it into the environment variable <code>LICRAFT_TOKEN</code>.</p>`
          : html`<p>The token has your name and role (${roleLabel(role)}). If you have created one before, that one stops working.</p><${Lifetime} />`
      }
    <//>`;
  });
}

function openAddDialog(show) {
  const onConfirm = async (fields) => {
    const created = await createToken(fields.called.value.trim(), fields.rights.value, fields);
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
          <option value=${HELPDESK}>Helpdesk: can revoke seats, reorder the queue and assign named users</option>
        </select>
      </label>
      <${Lifetime} />
    <//>`,
  );
}

function openRemoveDialog(name, shown) {
  const remove = (basedOn) => apiRequest(`${PATH}/${encodeURIComponent(name)}`, { method: "DELETE", basedOn }).then(() => ({ message: `Revoked the token of ${name}.` }));
  openEditor(PATH, shown, ({ current, preview }) => html`<${ChangeForm} title=${`Remove ${name}?`} submitLabel="Remove" dangerous preview=${preview} onConfirm=${() => remove(current)}>
    <p>This immediately revokes the administrator's token on all servers.</p>
  <//>`);
}
