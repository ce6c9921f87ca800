// Signing in: on a page of its own if nothing may be seen without a token, and else in a dialog.

import { me } from "./api.js";
import { Linked } from "./contact.js";
import { Change, open } from "./dialog.js";
import { html, useState } from "./library.js";
import { signInBy, TokenFields } from "./token.js";

export const askForToken = () =>
  open(
    () => html`<${Change} title="Sign in" does="Sign in" act=${signInBy} anybody>
      <${TokenFields} label="Access token" />
    <//>`,
  );

export function SignIn() {
  const [fault, setFault] = useState("");
  const submit = (event) => {
    event.preventDefault();
    signInBy(event.target.elements).catch((refused) => setFault(refused.message));
  };
  const { contact } = me.value;
  return html`<main class="signin">
    <form onSubmit=${submit}>
      <h1>This pool asks for an access token</h1>
      <p>
        If you have none, ask ${contact ? html`<${Linked} text=${contact} />` : "the administrator of your licenses"}.
      </p>
      <${TokenFields} label="Access token" />
      <p class="bad" role="alert">${fault}</p>
      <button class="main">Show the pool</button>
      <p class="soft small">
        Administrators: give your own token, or the one in admin.token. Under Settings you can open this
        page to everybody in the house.
      </p>
    </form>
  </main>`;
}
