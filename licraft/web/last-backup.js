// The age of the pool's last backup.

import { canAudit } from "./api.js";
import { secondsSince } from "./clock.js";
import { formatDuration, formatTime } from "./format.js";
import { html } from "./library.js";
import { pool } from "./state.js";

export const canSeeLastBackup = () => canAudit() && "last_backup" in pool.value;

export function LastBackup() {
  const { last_backup: time } = pool.value;
  if (!time) return html`<span>No backup is on record. Run <code>licraft pool save</code>.</span>`;
  return html`<span>Last backup: <time datetime=${time} title=${formatTime(time, { withYear: true })}>${formatDuration(secondsSince(time))} ago</time></span>`;
}
