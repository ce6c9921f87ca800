// Runs oidc-provider on loopback. The arguments are the port and the client's further metadata as JSON.
// Any password signs in. POST /control changes the `settings`, and with `rotate` replaces the signing key.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { json, text } from "node:stream/consumers";

const { Provider } = createRequire(import.meta.url)("oidc-provider"); // Unlike `import`, it searches NODE_PATH.

const [port, metadata] = process.argv.slice(2);
const settings = { lifetime_s: 3600, groups: {}, down: false, refreshes: 0 };
const LOGIN = `<!doctype html><title>Provider</title><link rel="icon" href="data:,">
<form method="post"><label>User <input name="user"></label><button>Log in</button></form>`;

async function grantEverything({ oidc }) {
  const known = await oidc.provider.Grant.find(oidc.session.grantIdFor(oidc.client.clientId));
  if (known?.accountId === oidc.session.accountId) return known;
  const grant = new oidc.provider.Grant({ clientId: oidc.client.clientId, accountId: oidc.session.accountId });
  grant.addOIDCScope(oidc.params.scope);
  await grant.save();
  return grant;
}

function findAccount(_, user) {
  const claims = { sub: user, preferred_username: `${user}@example.com`, email: `${user}@example.com`, email_verified: true, groups: settings.groups[user] };
  return user in settings.groups ? { accountId: user, claims: () => claims } : undefined;
}

/** The grants and sessions, which outlive a key rotation. */
const records = new Map();
const adapter = (model) => ({
  upsert: async (id, record) => records.set(model + id, record),
  find: async (id) => records.get(model + id),
  findByUid: async (uid) => records.values().find((record) => record.kind === "Session" && record.uid === uid),
  consume: async (id) => Object.assign(records.get(model + id), { consumed: 1 }),
  destroy: async (id) => records.delete(model + id),
  async revokeByGrantId(grant) {
    for (const [key, record] of records) if (record.grantId === grant && record.kind !== "Interaction") records.delete(key);
  },
});

function createProvider() {
  const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
  const created = new Provider(`http://127.0.0.1:${port}`, {
    adapter,
    clients: [{ client_id: "licraft", token_endpoint_auth_method: "none", grant_types: ["authorization_code", "refresh_token"], ...JSON.parse(metadata) }],
    claims: { openid: ["sub"], profile: ["preferred_username", "groups"], email: ["email", "email_verified"] },
    conformIdTokenClaims: false,
    cookies: { keys: ["test"] },
    // The built-in pages load fonts from the internet.
    features: { devInteractions: { enabled: false } },
    renderError: (context, error) => Object.assign(context, { body: error }),
    findAccount,
    issueRefreshToken: () => true,
    jwks: { keys: [{ ...key, kid: randomUUID() }] },
    loadExistingGrant: grantEverything,
    ttl: { IdToken: () => settings.lifetime_s, AccessToken: () => settings.lifetime_s },
  });
  created.on("grant.success", ({ oidc }) => (settings.refreshes += oidc.params.grant_type === "refresh_token"));
  return created;
}

let provider = createProvider();

createServer(async (request, response) => {
  if (request.url === "/control") {
    const { rotate, ...changes } = await json(request);
    if (rotate) provider = createProvider();
    response.end(JSON.stringify(Object.assign(settings, changes)));
  } else if (settings.down) {
    request.socket.destroy();
  } else if (!request.url.startsWith("/interaction/")) {
    provider.callback()(request, response);
  } else if (request.method === "GET") {
    response.writeHead(200, { "Content-Type": "text/html" }).end(LOGIN);
  } else {
    const accountId = new URLSearchParams(await text(request)).get("user");
    await provider.interactionFinished(request, response, { login: { accountId }, consent: {} });
  }
}).listen(port, "127.0.0.1");
