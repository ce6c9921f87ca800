// Sign-in: a full-page form if guest access is off, and a dialog otherwise.

import { me } from "./api.js";
import { LinkedText } from "./contact.js";
import { ChangeForm, openDialog } from "./dialog.js";
import { html, useState } from "./library.js";
import { provider } from "./oidc.js";
import { signInWithForm, TokenFields } from "./token.js";

const TokenLocation = () =>
  html`<p class="soft small">
    Administrators: use your personal token, or the one in the file admin.token in the pool directory. On an installed
    Linux server, <code>sudo head -1 /etc/licraft/admin.token</code> shows it. On Windows, run${" "}
    <code>type C:\\ProgramData\\licraft-server\\pool\\admin.token</code> as administrator.
  </p>`;

export const openSignInDialog = () =>
  openDialog(
    () => html`<${ChangeForm} title="Sign in" submitLabel="Sign in" onConfirm=${signInWithForm} allowAnyone>
      <${TokenFields} label="Access token" />
      <${TokenLocation} />
    <//>`,
  );

export function SignIn() {
  const [error, setFault] = useState("");
  const submit = (event) => {
    event.preventDefault();
    signInWithForm(event.target.elements).catch((refused) => setFault(refused.message));
  };
  const { contact } = me.value;
  return html`<main class="signin">
    <form onSubmit=${submit}>
      <p class="soft">licraft license server</p>
      <h1>${provider ? "Sign in" : "Sign in with an access token"}</h1>
      <p>
        If you do not have ${provider ? "access" : "a token"}, contact ${contact ? html`<${LinkedText} text=${contact} />` : "your license administrator"}.
      </p>
      <${TokenFields} label="Access token" />
      <p class="bad" role="alert">${error}</p>
      <button class=${provider ? "" : "main"}>${provider ? "Use this token" : "Sign in"}</button>
      <${TokenLocation} />
      <p class="soft small">To let people view this page without a token, turn on guest access under Settings.</p>
    </form>
  </main>`;
}
