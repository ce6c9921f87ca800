// The named users of a feature: who has a place, and dialogs that assign and remove users.

import { ApiError, apiRequest, canSupport } from "./api.js";
import { confirmChange } from "./changes.js";
import { now } from "./clock.js";
import { ChangeForm, openDialog } from "./dialog.js";
import { formatCount, formatDuration, formatNumber, formatTime } from "./format.js";
import { html, useMemo, useState } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";
import { Table } from "./table.js";
import { readTextFile } from "./text-files.js";

const FILTER_ABOVE = 10;
/** The server sends this for a time that would reveal past use. */
const HIDDEN = "hidden";
const POLL_MS = 5000;
/** Polling slows down with the number of users: 3,000 take a server 30 ms, and are polled every 30 s. */
const POLL_PER_USER_MS = 10;

const pathOf = (feature) => `v1/features/${encodeURIComponent(feature)}/named-users`;
const assign = (feature, user) => apiRequest(pathOf(feature), { method: "POST", body: { user } });

/** Format a feature's `named_users`: `2 of 10 named users`. */
export const formatPlaces = ({ assigned, limit }) => `${formatNumber(assigned)} of ${formatCount(limit, "named user")}`;

export function NamedUsers({ seats: { feature, named_users: places } }) {
  const [sort, setSort] = useState("user");
  const [search, setSearch] = useState("");
  const resource = useResource(pathOf(feature), ({ kind }) => kind === "administration" || kind === "license", {
    intervalMs: Math.max(POLL_MS, POLL_PER_USER_MS * places.assigned),
  });
  const { users = [], reassign_after: waitS } = resource.result ?? {};
  const rows = useMemo(
    () => users.filter(({ user }) => user.includes(search.trim().toLowerCase().normalize())).map((each) => ({ ...each, id: each.user })),
    [resource.result, search],
  );
  const all = useMemo(() => columns(feature), [feature, canSupport()]);
  return html`<div class="named">
    <div class="title">
      <h3>Named users</h3>
      ${
        (users.length > FILTER_ABOVE || search) &&
        html`<input
          type="search"
          placeholder="Filter by user"
          aria-label=${`Filter the named users of ${feature}`}
          value=${search}
          onInput=${(event) => setSearch(event.target.value)}
        />`
      }
      ${canSupport() && html`<button aria-label=${`Add a named user of ${feature}`} onClick=${() => openAddDialog(feature)}>Add</button>`}
    </div>
    ${rows.length > 0 && html`<${Table} label=${`Named users of ${feature}`} columns=${all} rows=${rows} sort=${sort} onSort=${setSort} />`}
    <${LoadStatus} resource=${resource} what="the named users" />
    <p class="soft small">
      ${formatPlaces(places)} assigned. ${places.assigned < places.limit && "A new user takes a free place at the first checkout. "}
      ${waitS > 0 && `A place can be reassigned ${formatDuration(waitS)} after its first use.`}
    </p>
  </div>`;
}

function statusText({ status, free_at: freeAt, in_use: inUse, first_used_at: firstUsedAt }) {
  if (status === "removed") return freeAt === HIDDEN ? "Removed" : `Removed, free at ${formatTime(freeAt)}`;
  if (status === "suspended") return "Suspended: over the limit";
  if (inUse) return `Using ${formatCount(inUse, "seat")}`;
  if (!firstUsedAt) return "Never used";
  return inUse === null ? "Use unknown" : "Not in use";
}

const formatVisibleTime = (time) => (time === HIDDEN ? "Time hidden" : formatTime(time));
const isWaiting = ({ reassignable_at: time }) => time === HIDDEN || Date.parse(time) > now();

function columns(feature) {
  const actions = (row) =>
    row.status === "removed"
      ? html`<button aria-label=${`Restore ${row.user}`} onClick=${() => openAddDialog(feature, row.user)}>Restore</button>`
      : html`<button aria-label=${`Remove ${row.user}`} onClick=${() => confirmChange("remove-user", { id: row.user, feature }, () => assign(feature, row.user))}>Remove</button>`;
  return [
    { title: "User", kind: "text", value: (row) => row.user, cell: ({ user }) => html`<b title=${user}>${user}</b>` },
    {
      title: "Status",
      kind: "wraps",
      value: statusText,
      cell: (row) => html`<span class=${row.status !== "active" && "wait"}>${statusText(row)}</span>`,
    },
    {
      title: "Assigned",
      kind: "wide",
      value: (row) => row.assigned_at,
      cell: (row) => `${formatVisibleTime(row.assigned_at)}, ${row.assigned_by === "first_use" ? "at first use" : "by an administrator"}`,
    },
    {
      title: "Reassignable",
      kind: "wide",
      value: (row) => row.free_at ?? row.reassignable_at ?? "",
      cell: (row) => (row.free_at || isWaiting(row) ? formatVisibleTime(row.free_at ?? row.reassignable_at) : "Now"),
    },
    canSupport() && { title: "Actions", kind: "number does", cell: actions },
  ].filter(Boolean);
}

/** Assign users in order. After a failure, the error says how far it got. */
async function assignAll(feature, users, signal) {
  const changes = [];
  try {
    for (const user of users) {
      if (signal.aborted) throw new ApiError(409, { detail: changes.length ? "The rest was canceled." : "Canceled. No user was added." });
      changes.push(await assign(feature, user));
    }
  } catch (error) {
    if (error instanceof ApiError && changes.length) error.message = `Added the first ${changes.length} of ${users.length} users. ${error.message}`;
    throw error;
  }
  return changes;
}

function describeAdded(feature, changes) {
  const statuses = new Map(changes.map(({ user, status }) => [user, status]));
  const suspended = [...statuses.values()].filter((status) => status === "suspended").length;
  if (statuses.size === 1) return `${changes[0].user} is a named user of ${feature}${suspended ? ", but is suspended" : ""}.`;
  return `${formatNumber(statuses.size)} users are named users of ${feature}${suspended ? ` (${suspended} suspended)` : ""}.`;
}

function openAddDialog(feature, removedUser = "") {
  const onConfirm = async ({ user: { value: text } }, signal) => {
    const badLine = text.split("\n").findIndex((line) => line.includes("\ufffd")) + 1;
    if (badLine && text !== removedUser)
      throw new ApiError(400, { detail: `Line ${badLine} is not UTF-8 text. Save the file as UTF-8 (in Excel, as "CSV UTF-8").` });
    const { users } = text === removedUser ? { users: [text] } : await apiRequest("v1/named-users/parse", { method: "POST", body: { text } });
    return { message: describeAdded(feature, await assignAll(feature, users, signal)) };
  };
  const loadFile = async ({ target }) => {
    if (target.files[0]) target.form.elements.user.value = await readTextFile(target.files[0]);
  };
  openDialog(
    () => html`<${ChangeForm} title=${`Add named users of ${feature}`} submitLabel="Add" onConfirm=${onConfirm} allowAnyone=${canSupport()}>
      <label>User names<textarea name="user" rows="3" defaultValue=${removedUser} required spellcheck="false" autofocus /></label>
      <label class="file">Or choose a text or CSV file<input type="file" onChange=${loadFile} /></label>
      <p class="soft small">Enter login names with commas or on separate lines, or paste them from a spreadsheet. Case and domain are ignored.</p>
    <//>`,
  );
}
