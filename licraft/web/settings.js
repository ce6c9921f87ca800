// The Settings view: contact, desktops, guest access, administrators, notifications, and export and import.

import { Administrators } from "./administrators.js";
import { ADMINISTRATOR, apiRequest, canChange, identifyToken } from "./api.js";
import { Contact } from "./contact.js";
import { ConnectDesktops } from "./desktops.js";
import { ChangeForm, NO_CHANGE, openEditor } from "./dialog.js";
import { ExportImport } from "./export-import.js";
import { html } from "./library.js";
import { Notifications } from "./notifications.js";
import { CompanySignInSettings } from "./oidc.js";
import { LoadStatus, useResource } from "./polling.js";
import { viewUrl } from "./router.js";
import { openAddSiteDialog } from "./site-dialogs.js";
import { pool } from "./state.js";

/** Each level of guest access: its `public` and `public_names` settings, and what guests then see. */
const GUEST_LEVELS = [
  [{ public: false, public_names: false }, "only the contact"],
  [{ public: true, public_names: false }, "seats, queues and denials, without names"],
  [{ public: true, public_names: true }, "seats, queues and denials, with names"],
];

const guestLevel = (settings) => (settings.public ? (settings.public_names ? 2 : 1) : 0);

export const Settings = () =>
  html`<h1 class="heading">Settings</h1>
    <section class="box side"><${Contact} /></section>
    <section class="box side"><h2>Desktops</h2><${ConnectDesktops} /><${DesktopNames} /></section>
    <section class="box side"><${GuestAccess} /></section>
    <section class="box side"><${Administrators} /></section>
    <section class="box side"><${CompanySignInSettings} /></section>
    <section class="box side"><${Notifications} /></section>
    ${!pool.value.site && canChange() && html`<section class="box side"><${NewSite} /></section>`}
    ${!pool.value.site && html`<section class="box side"><${ExportImport} /></section>`}`;

const NewSite = () =>
  html`<h2>Sites <button onClick=${() => openAddSiteDialog()}>Add site</button></h2>
    <p>A site is a pool in a branch office. It leases seats from this pool, and keeps working when its link is down.</p>`;

const describeDesktops = (hasNames) => `Desktops ${hasNames ? "see who holds or waits for seats" : "see no user or host names"}.`;

function DesktopNames() {
  const hasNames = pool.value.client_names !== false;
  const label = hasNames ? "Hide names" : "Show names";
  const Form = ({ current, preview }) => {
    const onConfirm = async () => {
      await apiRequest("v1/pool", { method: "PUT", body: { client_names: !hasNames }, basedOn: current });
      return { message: describeDesktops(!hasNames) };
    };
    return html`<${ChangeForm} title=${`${label} on desktops?`} submitLabel=${label} preview=${preview} onConfirm=${onConfirm}>
      <p>Without names, the client token and guests see only seats and queues. Users then cannot ask a colleague for a seat, or release their own.</p>
    <//>`;
  };
  return html`<p>${describeDesktops(hasNames)} ${canChange() && html`<button onClick=${() => openEditor("v1/pool", pool.value, Form)}>${label}</button>`}</p>`;
}

function GuestAccess() {
  // A pool without tokens ignores the guest settings and treats every request as an administrator's.
  const resource = useResource("v1/me", () => false, { intervalMs: 30_000, load: () => identifyToken("") });
  const tokenless = resource.result?.role === ADMINISTRATOR && !resource.result.name;
  const applies = Boolean(resource.result) && !tokenless;
  return html`<h2>
      Guest access
      ${applies && canChange() && html`<button aria-label="Edit guest access" onClick=${() => openEditor("v1/pool", pool.value, GuestAccessDialog)}>Edit</button>`}
    </h2>
    <${LoadStatus} resource=${resource} what="the access settings" />
    ${
      tokenless &&
      html`<p class="wait">
        This pool has no access tokens, so anyone who can reach a server can see and change everything.
        Guest access settings apply only after you configure tokens.
      </p>`
    }
    ${applies && html`<p>Visitors without a token see ${GUEST_LEVELS[guestLevel(pool.value)][1]}.</p>`}
    <p class="small"><a href=${viewUrl({ wall: 1 })}>Wall display</a></p>`;
}

function GuestAccessDialog({ first, current, preview }) {
  const put = (at, basedOn) => apiRequest("v1/pool", { method: "PUT", body: GUEST_LEVELS[at][0], basedOn });
  const onConfirm = async ({ sees }) => {
    if (Number(sees.value) === guestLevel(current)) return NO_CHANGE;
    const done = await put(sees.value, current);
    return { message: `Visitors without a token now see ${GUEST_LEVELS[sees.value][1]}.`, undo: () => put(guestLevel(current), done) };
  };
  return html`<${ChangeForm} title="Visitors without a token see" submitLabel="Save" preview=${preview} onConfirm=${onConfirm}>
    ${GUEST_LEVELS.map(([, label], at) => html`<label class="inline"><input type="radio" name="sees" value=${at} defaultChecked=${at === guestLevel(first)} />${label}</label>`)}
  <//>`;
}
