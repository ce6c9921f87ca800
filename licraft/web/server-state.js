// A server's role and state in words, and when the seats of a down server return.

import { formatDuration } from "./format.js";
import { isReachable } from "./headline.js";
import { computed, html } from "./library.js";
import { hasOneServer, pool } from "./state.js";

/** One word for a server: `leader`, `follower` or `witness` while it works with others, and otherwise its state. */
export function roleOf(server) {
  if (server.state === "down") return "down";
  if (!isReachable(server)) return "unreachable";
  if (server.state !== "up" || hasOneServer.value) return server.state;
  if (server.name === pool.value.leader) return "leader";
  return server.witness ? "witness" : "follower";
}

export const isFailed = (role) => role === "down" || role === "unreachable";

export const RoleBadge = ({ role }) => html`<span class="badge" data-role=${role}>${role}</span>`;

/** The pool's status changes with every poll. Going through a string keeps long lists from being rendered as often. */
const rolesAsText = computed(() =>
  JSON.stringify(
    (pool.value?.servers ?? []).map((server) => ({
      name: server.name,
      role: roleOf(server),
      holdsSeats: !server.witness || server.allocated > 0,
    })),
  ),
);

/** Each server's `role` and whether it `holdsSeats`, by name. */
export const serverRoles = computed(() => new Map(JSON.parse(rolesAsText.value).map((server) => [server.name, server])));

/** When other servers can use the seats of the down servers among `names`: `return in 42 s` or `can be borrowed`. Empty if that is unknown. */
export function describeSeatReturn(names) {
  const seconds = Math.max(...pool.value.servers.filter(({ name }) => names.includes(name)).map((server) => server.seats_return_in ?? -1));
  if (seconds < 0) return "";
  return seconds > 0 ? `return in ${formatDuration(Math.ceil(seconds)).replace(" ", "\u00a0")}` : "can be borrowed";
}

/** A component of its own, so that the countdown renders nothing else. */
export function SeatReturn({ names, subject = "" }) {
  const text = describeSeatReturn(names);
  return text && html`<small class="seat-return">${subject} ${text}</small>`;
}
