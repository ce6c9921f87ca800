// The page: what it consists of, and what keeps it true.

import { go, view } from "./address.js";
import { READER, role, signedIn, signIn, signOut } from "./api.js";
import { Events, Servers } from "./below.js";
import { askForToken, TokenFields } from "./changes.js";
import { followDenials } from "./denials.js";
import { Dialog } from "./dialog.js";
import { leaveSilentServer } from "./elsewhere.js";
import { Features } from "./features.js";
import { figures, headline } from "./headline.js";
import { Holders, useHolders } from "./holders.js";
import { effect, html, printable, render, useState } from "./library.js";
import { begin, features, names, pool, silentSince } from "./state.js";
import { follow, live } from "./stream.js";
import { moment } from "./words.js";

const SEARCHED = 2;

function Page() {
  if (role.value === "") return html`<${SignIn} />`;
  if (!pool.value) {
    const silence = silentSince.value ? "The server does not answer. Trying again." : "";
    return html`<main><p class="nothing" role="status">${silence}</p></main>`;
  }
  const find = view.value.find || "";
  return html`<${Head} find=${find} />
    <main class=${silentSince.value ? "old" : ""}>
      <${Say} />
      ${find.length >= SEARCHED && html`<${People} search=${find} />`}
      <${Features} />
      <div class="below"><${Servers} /><${Events} /></div>
    </main>
    <${Dialog} />`;
}

function Head({ find }) {
  const { value: silent } = silentSince;
  const state = live.value ? "live" : "connecting";
  const since = `${pool.value.server} is silent since ${moment(silent, { seconds: true })}`;
  return html`<header>
    <b>${pool.value.shown_as || pool.value.pool}</b>
    <small class="soft">licenses</small>
    <input
      type="search"
      placeholder="Find a feature, user or machine"
      aria-label="Find a feature, user or machine"
      maxlength="100"
      value=${find}
      onInput=${(event) => go({ find: event.target.value }, { typing: true })}
    />
    <small class=${live.value && !silent ? "live" : "live lost"} role="status">
      ${silent ? since : state}
    </small>
    ${role.value === READER && html`<button onClick=${askForToken}>Change the pool</button>`}
    ${role.value !== READER && signedIn() && html`<button onClick=${signOut}>Sign out</button>`}
  </header>`;
}

function Say() {
  const known = features.value.filter(Boolean);
  const { bad, rest } = headline(pool.value, known);
  const { from } = view.value;
  const { servers, server: own, trouble, advice = [] } = pool.value;
  const left = servers.some(({ name }) => name === from);
  return html`<section class="say">
    <h1 aria-live="polite">${bad && html`<span class="bad">${bad}</span> `}${rest}</h1>
    <p>${figures(pool.value, known)}</p>
    <ul class="trouble">
      ${left && html`<li key="/from">${from} did not answer, so ${own} shows the pool.</li>`}
      ${trouble.map((line) => html`<li key=${line}>${line}</li>`)}
      ${advice.map((line) => html`<li class="advice" key=${line}>${line}</li>`)}
    </ul>
  </section>`;
}

/** The people and machines that are searched for, whatever they hold. */
function People({ search }) {
  const found = useHolders("", search);
  if (!found?.authorizations.length) return null;
  return html`<section class="people">
    <h3>Who was found</h3>
    <${Holders} found=${found} label="Who was found" withFeature />
  </section>`;
}

function SignIn() {
  const [fault, setFault] = useState("");
  const submit = (event) => {
    event.preventDefault();
    const { token, name } = event.target.elements;
    signIn(token.value.trim(), name.value.trim()).catch((refused) => setFault(refused.message));
  };
  const { from } = view.value;
  return html`<main class="signin">
    <form onSubmit=${submit}>
      <h1>This pool asks for an access token</h1>
      <p class="soft">The one in client.token shows everything, the one in admin.token changes it too.</p>
      ${
        from &&
        html`<p>
          Another server did not answer, so you are here. A browser keeps a token for one server
          alone.
        </p>`
      }
      <${TokenFields} label="Access token" />
      <p class="bad" role="alert">${fault}</p>
      <button class="main">Show the pool</button>
    </form>
  </main>`;
}

effect(() => {
  if (!pool.value || !names.value.length) return;
  const { bad, rest } = headline(pool.value, features.value.filter(Boolean));
  document.title = printable(`${pool.value.shown_as || pool.value.pool}: ${bad || rest}`);
});

render(html`<${Page} />`, document.body);
begin();
follow();
followDenials();
leaveSilentServer();
