// Company sign-in: OpenID Connect's code flow with PKCE. The ID token then serves as this tab's access token.

import { baseUrl, currentToken, me, setRenewer, signIn, signInError, tokenRejected } from "./api.js";
import { now } from "./clock.js";
import { html, importOauth } from "./library.js";
import { pool, waitUntil } from "./state.js";

const FLOW_KEY = "licraft-sign-in";
const SIGNED_OUT_KEY = "licraft-signed-out";
const POPUP_PREFIX = "popup.";
const TIMEOUT_MS = 15_000;
const RENEW_EARLY_MS = 60_000;
const RENEW_RETRY_MS = 5000;
const TRANSIT_MS = 2000;

/** The `issuer`, `client_id` and `scope` of the pool's identity provider, or null if it has none. */
export const provider = JSON.parse(document.querySelector("meta[name=licraft-oidc]")?.content ?? null);
let oauth;
const loading = provider && importOauth().then((library) => (oauth = library));
const redirectUri = location.origin + location.pathname.replace(/\/server-[^/]+\/$/, "/");
/** Carries the response from a popup, whose `opener` the Cross-Origin-Opener-Policy removes. */
const channel = new BroadcastChannel(FLOW_KEY);

let popupFlow = null;
/** The tokens, only in memory: a duplicated tab would reuse a rotating refresh token, which revokes it. */
let session = null;
let renewal = null;

const client = () => ({ client_id: provider.client_id, [oauth.clockSkew]: (now() - Date.now()) / 1000 });
/** The server accepts a plain HTTP issuer only on loopback. */
const requestOptions = () => ({ [oauth.allowInsecureRequests]: provider.issuer.startsWith("http:"), signal: AbortSignal.timeout(TIMEOUT_MS) });

async function discover() {
  await loading;
  const issuer = new URL(provider.issuer);
  return oauth.processDiscoveryResponse(issuer, await oauth.discoveryRequest(issuer, requestOptions()));
}

function showError(error) {
  const isUnreachable = error.name === "TypeError" || error.name === "TimeoutError";
  const unreachable = `${provider.issuer} cannot be reached, or does not allow requests from ${location.origin}. An access token still works.`;
  signInError.value = `Company sign-in failed: ${isUnreachable ? unreachable : error.error_description || error.error || error.message}`;
}

/** Go to the provider's login page. With `inPopup`, this page and its open dialog stay as they are. */
async function startSignIn(inPopup) {
  signInError.value = "";
  const wasSignedOut = localStorage.getItem(SIGNED_OUT_KEY);
  if (baseUrl.peek()) {
    // The provider would return to this page's server, which is down.
    const url = `${baseUrl.peek()}?sign-in${wasSignedOut ? "&signed-out" : ""}${location.hash}`;
    if (!inPopup) return location.assign(url);
    signInError.value = "This page's server is down, so sign-in continues in a new tab. Copy your input there.";
    return open(url);
  }
  if (!isSecureContext) throw new Error("open this page with https://.");
  const popup = inPopup && open("", "_blank", "popup,width=520,height=680"); // Browsers allow it only right after the click.
  if (inPopup && !popup) throw new Error("allow this page to open a pop-up window.");
  try {
    const server = await discover();
    const state = (inPopup ? POPUP_PREFIX : "") + oauth.generateRandomState();
    const flow = { server, state, nonce: oauth.generateRandomNonce(), verifier: oauth.generateRandomCodeVerifier(), hash: location.hash };
    const url = new URL(server.authorization_endpoint);
    const parameters = {
      client_id: provider.client_id,
      redirect_uri: redirectUri,
      response_type: "code",
      scope: provider.scope,
      state,
      nonce: flow.nonce,
      code_challenge: await oauth.calculatePKCECodeChallenge(flow.verifier),
      code_challenge_method: "S256",
      ...(wasSignedOut && { prompt: "login" }),
    };
    for (const [name, value] of Object.entries(parameters)) url.searchParams.set(name, value);
    if (inPopup) popupFlow = flow;
    else sessionStorage.setItem(FLOW_KEY, JSON.stringify(flow));
    (popup || window).location.assign(url);
  } catch (error) {
    if (popup) popup.close();
    throw error;
  }
}

async function finishSignIn({ server, state, nonce, verifier }, query) {
  await Promise.all([loading, waitUntil(() => me.value)]); // The first response sets the clock.
  const code = oauth.validateAuthResponse(server, client(), query, state);
  const response = await oauth.authorizationCodeGrantRequest(server, client(), oauth.None(), code, redirectUri, verifier, requestOptions());
  const tokens = await oauth.processAuthorizationCodeResponse(server, client(), response, { expectedNonce: nonce, requireIdToken: true });
  localStorage.setItem(SIGNED_OUT_KEY, "yes"); // Someone who is refused may want to try another account.
  await startSession(server, tokens);
  localStorage.removeItem(SIGNED_OUT_KEY);
}

async function startSession(server, tokens, refreshToken = tokens.refresh_token) {
  await signIn(tokens.id_token, "");
  const { iat, exp } = oauth.getValidatedIdTokenClaims(tokens);
  const renewAt = 1000 * exp - Math.min(RENEW_EARLY_MS, (1000 * (exp - iat)) / 2);
  session = refreshToken && { server, refreshToken, idToken: tokens.id_token, expiresAt: 1000 * exp, renewAt };
}

async function renew(old) {
  try {
    const response = await oauth.refreshTokenGrantRequest(old.server, client(), oauth.None(), old.refreshToken, requestOptions());
    const tokens = await oauth.processRefreshTokenResponse(old.server, client(), response);
    old.refreshToken = tokens.refresh_token ?? old.refreshToken;
    if (currentToken() !== old.idToken) return;
    if (tokens.id_token) await startSession(old.server, tokens, old.refreshToken);
    else session = null;
  } catch (error) {
    old.retryAt = now() + RENEW_RETRY_MS;
    if (session === old && [400, 401, 403].includes(error.status)) session = null;
  }
}

/** Renew the ID token if it is old or `isRejected`. Returns a promise only if a request has to wait for that. */
function renewIfDue(isRejected) {
  if (!session || session.idToken !== currentToken()) return null;
  if ((isRejected || now() > session.renewAt) && !(now() < session.retryAt)) renewal ??= renew(session).finally(() => (renewal = null));
  return (isRejected || now() > session.expiresAt - TRANSIT_MS) && !tokenRejected.peek() ? renewal : null;
}

/** Continue whatever the query of this page's URL belongs to, and remove it from the history. */
async function resume(query) {
  const state = query.get("state") ?? "";
  const flow = JSON.parse(sessionStorage.getItem(FLOW_KEY));
  const isResponse = state === flow?.state;
  sessionStorage.removeItem(FLOW_KEY);
  history.replaceState(null, "", location.pathname + (isResponse ? flow.hash : location.hash));
  dispatchEvent(new Event("hashchange"));
  if (query.has("signed-out")) localStorage.setItem(SIGNED_OUT_KEY, "yes");
  if (isResponse) return finishSignIn(flow, query);
  if (query.has("sign-in")) return startSignIn(false);
  if (!state.startsWith(POPUP_PREFIX)) return;
  channel.postMessage(String(query));
  close();
}

if (provider) {
  setRenewer(renewIfDue);
  channel.onmessage = ({ data }) => {
    const query = new URLSearchParams(data);
    if (query.get("state") === popupFlow?.state) finishSignIn(popupFlow, query).catch(showError);
  };
  if (location.search) resume(new URLSearchParams(location.search)).catch(showError);
}

export const CompanySignIn = ({ inPopup }) =>
  provider &&
  html`<p><button type="button" class="main" autofocus onClick=${() => startSignIn(inPopup).catch(showError)}>Sign in with your company account</button></p>
    <p class="bad" role="status">${signInError.value}</p>`;

/** The section of the Settings view. It lists the redirect URIs even without a provider, which needs them first. */
export function CompanySignInSettings() {
  const { public_url, servers } = pool.value;
  const urls = (public_url ? [public_url] : servers.map(({ url }) => url)).map((url) => new URL(`${url}/`).href);
  return html`<h2>Company sign-in</h2>
    <p>
      ${provider ? html`Administrators sign in at <code>${provider.issuer}</code>, as the client <code>${provider.client_id}</code>.` : html`To use an OpenID Connect provider, add an <code>oidc</code> section to each server's configuration. It needs HTTPS.`}
      ${" "}Register these redirect URIs with the provider:
    </p>
    <ul class="lines" aria-label="Redirect URIs">${[...new Set([...urls, redirectUri])].map((url) => html`<li><code>${url}</code></li>`)}</ul>`;
}
