// The fields in which somebody gives a token.

import { myName, signIn, tokenLost } from "./api.js";
import { html } from "./library.js";

export const TokenFields = ({ label }) =>
  html`${tokenLost.value && html`<p class="wait">Your token is no longer valid: it was changed or withdrawn.</p>`}
    <label>${label}<input name="token" type="password" autocomplete="off" required autofocus /></label>
    <label>
      Your name, if the token is a shared one
      <input name="person" maxlength="100" autocomplete="name" defaultValue=${myName()} />
    </label>
    <p class="soft">This tab keeps the token until it is closed. Only the pool's servers get it.</p>`;

/** Sign in by these fields of a form. */
export const signInBy = ({ token, person }, how) =>
  signIn(token.value.trim(), person.value.trim(), how);
