// Dialogs that add a site and change its limits.

import { ApiError, apiRequest } from "./api.js";
import { ChangeForm, NO_CHANGE, openDialog, openEditor } from "./dialog.js";
import { downloadFile } from "./download.js";
import { formatList } from "./format.js";
import { html, useState } from "./library.js";
import { viewUrl } from "./router.js";
import { featureNames, pool } from "./state.js";

const UNITS_S = { days: 86_400, hours: 3600, minutes: 60, seconds: 1 };
const [MIN_LEASE_S, MAX_LEASE_S] = [10, 30 * UNITS_S.days];
const MAX_SEATS = 1_000_000;
const MAX_CA_CHARS = 65_536;
const NAME = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/;
const CERTIFICATE = /-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----/g;

export const sitePath = (name) => `v1/sites/${encodeURIComponent(name)}`;
const inputError = (detail) => new ApiError(400, { detail });

/** The fields for a floor, a cap and a lease time. If it `inherits`, an empty field means the site's default. */
function LimitFields({ limits: { floor, cap, lease } = {}, inherits = false }) {
  const unit = lease ? (Object.keys(UNITS_S).find((name) => lease % UNITS_S[name] === 0) ?? "seconds") : "hours";
  const field = (label, name, value, usual, max) =>
    html`<label>${label}<input type="number" name=${name} min="0" max=${max} defaultValue=${value ?? ""} placeholder=${inherits ? "default" : usual} /></label>`;
  return html`<div class="pairs">
      ${field("Floor", "floor", floor, "0", MAX_SEATS)} ${field("Cap", "cap", cap, "none", MAX_SEATS)}
      ${field("Lease time", "lease", lease && lease / UNITS_S[unit], "72 hours")}
      <label>Unit<select name="unit">${Object.keys(UNITS_S).map((name) => html`<option defaultSelected=${name === unit}>${name}</option>`)}</select></label>
    </div>
    <p class="soft small">
      Of each feature, the site keeps its floor even if the seats are unused, and leases at most its cap. It can work without
      this pool for the lease time.
    </p>`;
}

function readLimits({ floor, cap, lease, unit }) {
  const read = ({ value }, factor = 1) => (value === "" ? null : Number(value) * factor);
  return { floor: read(floor), cap: read(cap), lease: read(lease, UNITS_S[unit.value]) };
}

function checkLimits(limits) {
  if (limits.lease !== null && (limits.lease < MIN_LEASE_S || limits.lease > MAX_LEASE_S)) {
    throw inputError("The lease time must be between 10 seconds and 30 days.");
  }
  return limits;
}

/** Return the certificates in a PEM file, and never a private key that it may also contain. */
async function readCertificates(file) {
  const found = file.size < MAX_CA_CHARS && (await file.text()).match(CERTIFICATE);
  if (!found) throw inputError(`Choose a PEM file with only this pool's CA certificates, instead of ${file.name}.`);
  return `${found.join("\n")}\n`;
}

const listExceptions = async (name, index = 0) => (await apiRequest(`${sitePath(name)}?exceptions=true&index=${index}`)).exceptions ?? [];

/** Return the ways in which a site differs from this pool, except the `known` ones. This never fails the change itself. */
const listNewExceptions = (name, index, known = []) =>
  listExceptions(name, index).then(
    (lines) => lines.filter((line) => !known.includes(line)),
    () => ['Could not check how the site differs from this pool. See "What applies at a site" in the manual.'],
  );

/** Add a site, or give the `revoked` one a new credential, and download its site file. */
export function openAddSiteDialog(revoked) {
  const onConfirm = async (fields) => {
    const name = fields.site.value.trim();
    if (!NAME.test(name)) throw inputError("A site's name has only ASCII letters, digits and . _ -, and begins with a letter or digit.");
    const ca = fields.ca?.files[0] && (await readCertificates(fields.ca.files[0]));
    const defaults = checkLimits(readLimits(fields));
    const isSet = revoked || Object.values(defaults).some((each) => each !== null);
    const file = await apiRequest(sitePath(name), { method: "POST", body: isSet ? { defaults } : {} });
    downloadFile(`${name}.site`, "application/octet-stream", JSON.stringify({ ...file, ca }, null, 2), "\n");
    location.hash = viewUrl({ page: "sites", of: name });
    return { message: `Downloaded ${name}.site. At the site, run: licraft site join ${name}.site`, notes: await listNewExceptions(name) };
  };
  const usesHttps = [pool.value.public_url, ...pool.value.servers.map(({ url }) => url)].some((url) => url?.startsWith("https:"));
  openDialog(
    () => html`<${ChangeForm} title=${revoked ? "New site file" : "Add a site"} submitLabel="Create and download" onConfirm=${onConfirm}>
      <label>Name<input name="site" maxlength="63" required autofocus autocapitalize="none" defaultValue=${revoked?.name} readOnly=${Boolean(revoked)} /></label>
      <${LimitFields} limits=${revoked?.defaults} />
      ${usesHttps && html`<label>This pool's CA certificate (ca.crt), unless the site's machines trust it already<input type="file" name="ca" /></label>`}
      <p>The site file contains the site's credential. Keep it secret. You can download it only once.</p>
    <//>`,
  );
}

export const openLimitsDialog = (name) => openEditor(sitePath(name), null, LimitsDialog);

function LimitsDialog({ first, current, preview }) {
  const { name, limits } = first;
  const [feature, setFeature] = useState("");
  // The limits that were entered for the features that are not selected.
  const [entered, setEntered] = useState(new Map());
  const before = (each, site = first) => (each ? (new Map(Object.entries(site.limits)).get(each) ?? {}) : site.defaults);
  const withSelected = (fields) => new Map(entered).set(feature, readLimits(fields));
  const select = ({ target }) => {
    setEntered(withSelected(target.form.elements));
    setFeature(target.value);
  };
  const put = (changes, basedOn, signal) => {
    const { "": forAll, ...features } = Object.fromEntries(changes);
    return apiRequest(`${sitePath(name)}/limits`, { method: "PUT", body: { defaults: forAll, features }, basedOn, signal });
  };
  const onConfirm = async (fields, signal) => {
    const changes = [...withSelected(fields)].filter(([each, values]) => Object.entries(values).some(([limit, value]) => value !== (before(each)[limit] ?? null)));
    if (!changes.length) return NO_CHANGE;
    for (const [, values] of changes) checkLimits(values);
    const known = await listExceptions(name);
    const done = await put(changes, current, signal);
    const notes = await listNewExceptions(name, done.index, known);
    const which = changes.some(([each]) => each) ? ` for ${formatList(changes.map(([each]) => each || "all features"))}` : "";
    return { message: `Changed the limits of ${name}${which}.`, notes, undo: () => put(changes.map(([each]) => [each, before(each, current)]), done) };
  };
  return html`<${ChangeForm} title=${`Limits of ${name}`} submitLabel="Save" preview=${preview} onConfirm=${onConfirm}>
    <label>
      Feature
      <select value=${feature} onChange=${select}>
        <option value="">Default for all features</option>
        ${[...new Set([...featureNames.value, ...Object.keys(limits)])].sort().map((each) => html`<option value=${each}>${each}</option>`)}
      </select>
    </label>
    <${LimitFields} key=${feature} limits=${entered.get(feature) ?? before(feature)} inherits=${Boolean(feature)} />
  <//>`;
}
