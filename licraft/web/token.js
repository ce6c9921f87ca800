// The form fields for entering an access token.

import { myName, signIn, tokenRejected } from "./api.js";
import { html } from "./library.js";
import { CompanySignIn, provider } from "./oidc.js";

/** With `inPopup`, company sign-in does not leave the page, so that a dialog keeps its input. */
export const TokenFields = ({ label, inPopup }) =>
  html`${tokenRejected.value && html`<p class="wait">${tokenRejected.value}</p>`}
    <${CompanySignIn} inPopup=${inPopup} />
    <label>${label}<input name="token" type="password" autocomplete="off" required autofocus=${!provider} /></label>
    <label>
      Your name (if the token is shared)
      <input name="person" maxlength="100" autocomplete="name" defaultValue=${myName()} />
    </label>
    <p class="soft">The token is stored until you close this tab, and is sent only to the pool's servers.</p>`;

/** Sign in with the values of a form's `TokenFields`. */
export const signInWithForm = ({ token, person }, how) =>
  signIn(token.value.trim(), person.value.trim(), how);
