// The page: what it consists of, and what keeps it true.

import { view } from "./address.js";
import { mayAudit, role, seesFiles } from "./api.js";
import { Events, Servers } from "./below.js";
import { followDenials } from "./denials.js";
import { Dialog } from "./dialog.js";
import { Done } from "./done.js";
import { followServers } from "./elsewhere.js";
import { Everybody } from "./everybody.js";
import { Features } from "./features.js";
import { Found, Hints, Silent } from "./found.js";
import { Header, poolName } from "./header.js";
import { headline } from "./headline.js";
import { computed, effect, html, printable, render } from "./library.js";
import { Log } from "./log.js";
import { Policy } from "./policy.js";
import { Say } from "./say.js";
import { sought } from "./search.js";
import { ServerView } from "./servers.js";
import { Settings } from "./settings.js";
import { askForToken, SignIn } from "./signin.js";
import { asOf, begin, pool, silentSince } from "./state.js";
import { follow } from "./stream.js";
import { Use } from "./use.js";

const SEARCHED = 2;

function Now() {
  const searches = (view.value.find || "").trim().length >= SEARCHED;
  const { text, field, is } = sought.value;
  return html`<${Say} brief=${searches} />
    ${is.includes("silent") ? html`<${Silent} />` : (field || text.length >= SEARCHED) && html`<${Found} search=${text} field=${field} />`}
    ${searches && html`<${Hints} />`}
    <${Features} />
    <div class="below" tabindex="-1"><${Servers} /><${Events} /></div>`;
}

/** Each view, and whether this role may see it. */
const VIEWS = new Map([
  ["holders", [Everybody, () => true]],
  ["use", [Use, () => true]],
  ["policy", [Policy, seesFiles]],
  ["servers", [ServerView, () => true]],
  ["log", [Log, mayAudit]],
  ["settings", [Settings, mayAudit]],
]);

const Closed = () =>
  html`<h1 class="heading">This view needs another token</h1>
    <button onClick=${askForToken}>Sign in</button>`;

function Page() {
  // A page that has a picture keeps it, whatever happens to the server or the token.
  if (role.value === "" && !pool.value) return html`<${SignIn} />`;
  if (!pool.value || role.value === undefined) {
    const said = silentSince.value
      ? "The server does not answer. Trying again."
      : "Reading the pool…";
    return html`<main><p class="nothing" role="status">${said}</p></main>`;
  }
  const [View, allowed] = VIEWS.get(view.value.page) ?? [Now, () => true];
  const old = asOf.value || role.value === "";
  return html`<${Header} />
    <main class=${old ? "old" : ""}><${allowed() ? View : Closed} /></main>
    <${Done} />
    <${Dialog} />`;
}

effect(() => {
  document.documentElement.classList.toggle("wall", Boolean(view.value.wall));
  if (!pool.value) return;
  const { bad, rest } = headline();
  document.title = printable(`${poolName()}: ${bad || rest}`);
});

/** Another view begins at its top. */
const kindOfView = computed(() => `${view.value.page} ${Boolean(view.value.wall)}`);
kindOfView.subscribe(() => scrollTo(0, 0));

render(html`<${Page} />`, document.body);
begin();
follow();
followDenials();
followServers();
