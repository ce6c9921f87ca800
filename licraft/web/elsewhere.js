// While the server of this page is silent, the page asks another one of the pool, and then returns.

import { address, view } from "./address.js";
import { base, signedIn } from "./api.js";
import { now, pause } from "./clock.js";
import { shown } from "./dialog.js";
import { signal } from "./library.js";
import { looking, pool, silentSince, until } from "./state.js";

const PATIENCE_MS = 2500;
const EACH_MS = 1000;
const ANSWER_MS = 2500;

/** The name of the server that the page came from, while another one is asked. */
export const home = signal("");
/** A server that answers, and only a page of its own: this page has an address that it does not know. */
export const reachable = signal(null);

function answers(url, mode) {
  const signal = AbortSignal.timeout(ANSWER_MS);
  return fetch(`${url}healthz`, { mode, cache: "no-store", signal }).then(
    (answer) => answer.ok || answer.type === "opaque",
    () => false,
  );
}

/** The first other server that answers, in the order in which clients try them. */
async function another(mode) {
  const { priority, servers, server: asked } = pool.value;
  const others = priority
    .filter((name) => name !== asked)
    .map((name) => servers.find((server) => server.name === name));
  const found = await Promise.all(others.map(({ url }) => answers(`${url}/`, mode)));
  return others[found.indexOf(true)];
}

async function choose() {
  const willing = silentSince.value && (await another("cors"));
  const other = silentSince.value && !willing && (await another("no-cors"));
  // The own server is asked last: if the network was away and is back, it answers too.
  if (await answers("", "same-origin")) {
    base.value = home.value = "";
  } else if (willing) {
    home.value ||= pool.value.server;
    base.value = `${willing.url}/`;
  } else if (other && !signedIn() && !shown.value) {
    location.replace(`${other.url}/${address(view.value)}`);
  } else {
    reachable.value = other || null;
  }
}

/** Keep asking a server that answers, until the page is closed. */
export async function followServers() {
  for (;;) {
    await until(() => pool.value && looking.value && (silentSince.value || base.value));
    if (base.value || now() - silentSince.value > PATIENCE_MS) await choose();
    if (!silentSince.value) reachable.value = null;
    await pause(EACH_MS);
  }
}
