// Imitates those habits of Dex 2.45, Keycloak and Google on which a sign-in has failed: `node imitation.mjs KIND`, on loopback.
// It was written from their sources and manuals, and never compared with the running programs. It checks no PKCE.
// It prints its issuer, and then answers each line of JSON with one line, as node/interface/dashboard/tests/provider.js does.

import { generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";

const kind = process.argv[2];
const [isDex, isKeycloak, isGoogle] = ["dex", "keycloak", "google"].map((name) => name === kind);
const { privateKey, publicKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
const server = createServer();
await once(server.listen(0, "127.0.0.1"), "listening");
const issuer = `http://127.0.0.1:${server.address().port}`;
const base = isKeycloak ? `${issuer}/protocol/openid-connect` : issuer;

const users = {
  ana: { groups: ["ops"], roles: [] },
  ben: { groups: [], roles: ["operator"] },
  eve: { groups: ["guests/ops"], roles: [] },
};
const secrets = { godwit: isKeycloak ? "" : "secret", television: "other" };

/** The scopes that the provider lists, and those that the client may ask for. */
const listed = ["openid", "profile", "email", ...(isGoogle ? [] : ["groups", "offline_access"])];
let allowed = listed.filter((scope) => !isKeycloak || scope !== "groups");
let [checksDeviceScopes, takesOnlyBasic] = [false, false];

/** Sign-ins by their codes and refresh tokens. */
const grants = new Map();
function remember(grant) {
  const code = randomUUID();
  grants.set(code, grant);
  return code;
}

function jwt(claims) {
  const iat = Math.floor(Date.now() / 1000);
  const parts = [
    { alg: "RS256", typ: "JWT" },
    { iss: issuer, iat, exp: iat + 300, ...claims },
  ];
  const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  return `${signed}.${sign("sha256", Buffer.from(signed), privateKey).toString("base64url")}`;
}

const refusal = (error) => [400, { error }];
const scopesOf = (form) => form.get("scope").split(" ");
const mayAsk = (form) => scopesOf(form).every((scope) => allowed.includes(scope));

/** The client that a request authenticates, if any. */
function clientOf(form, basic) {
  if (takesOnlyBasic && !basic) return undefined;
  const [id, secret] = basic ?? [form.get("client_id"), form.get("client_secret") ?? ""];
  return secrets[id] === secret ? id : undefined;
}

function authorize(query, user) {
  const back = (answer) =>
    `${query.get("redirect_uri")}?${new URLSearchParams({ ...answer, state: query.get("state") })}`;
  if (!mayAsk(query)) return back({ error: "invalid_scope" });
  if (!user) return back({ error: "login_required" });
  const refreshes = !isGoogle || query.get("access_type") === "offline";
  return back({
    code: remember({
      client: query.get("client_id"),
      scopes: scopesOf(query),
      nonce: query.get("nonce"),
      user,
      refreshes,
    }),
  });
}

function beginDevice(form, basic) {
  // Dex reads only the form, and refuses nothing before the user opens the page.
  const client = clientOf(form, isDex ? undefined : basic);
  if (!isDex && (!client || (isGoogle && client !== "television"))) return refusal("invalid_client");
  if (checksDeviceScopes && !mayAsk(form)) return refusal("invalid_scope");
  const code = remember({ client, scopes: scopesOf(form), refreshes: true });
  const page = { [isGoogle ? "verification_url" : "verification_uri"]: `${issuer}/device?code=${code}` };
  return [200, { device_code: code, user_code: "ABCD", expires_in: 300, interval: 1, ...page }];
}

function token(form, basic) {
  const grant = grants.get(form.get("code") ?? form.get("device_code") ?? form.get("refresh_token"));
  if (!grant?.client || grant.client !== clientOf(form, basic)) return refusal("invalid_client");
  if (!grant.user) return [isGoogle ? 428 : 400, { error: "authorization_pending" }];
  // No user has the role `offline_access`.
  if (isKeycloak && grant.scopes.includes("offline_access")) return refusal("not_allowed");
  const { groups, roles } = users[grant.user];
  const claims = {
    sub: `id-${grant.user}`,
    aud: grant.client,
    nonce: grant.nonce,
    email: `${grant.user}@example.org`,
    email_verified: true,
  };
  // Keycloak's mapper is in the scope `groups` if the client has that, and in the client otherwise.
  const hasGroups = grant.scopes.includes("groups") || (isKeycloak && !allowed.includes("groups"));
  if (hasGroups) claims.groups = groups.map((group) => (isKeycloak ? `/${group}` : group));
  const access_token = isKeycloak ? jwt({ sub: claims.sub, azp: grant.client, realm_access: { roles } }) : "opaque";
  const refresh_token = grant.refreshes ? remember(grant) : undefined;
  return [200, { token_type: "Bearer", access_token, refresh_token, id_token: jwt(claims) }];
}

const endpoints = {
  "openid-configuration": () => [
    200,
    {
      issuer,
      authorization_endpoint: `${base}/auth`,
      device_authorization_endpoint: `${base}/device`,
      token_endpoint: `${base}/token`,
      jwks_uri: `${base}/keys`,
      scopes_supported: listed,
      response_types_supported: ["code"],
      subject_types_supported: ["public"],
      id_token_signing_alg_values_supported: ["RS256"],
      token_endpoint_auth_methods_supported: ["client_secret_basic", "client_secret_post"],
    },
  ],
  keys: () => [200, { keys: [publicKey.export({ format: "jwk" })] }],
  device: beginDevice,
  token,
};

server.on("request", async (request, response) => {
  const url = new URL(request.url, issuer);
  const name = url.pathname.split("/").at(-1);
  if (name === "auth") return response.writeHead(302, { location: authorize(url.searchParams) }).end();
  const basic = request.headers.authorization && atob(request.headers.authorization.split(" ")[1]).split(":");
  const [status, body] = endpoints[name]?.(new URLSearchParams(await text(request)), basic) ?? [404, {}];
  response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
});

const commands = {
  /** Signs a user in at an authorization request, and returns the URL to which the browser goes back. */
  authorize: (url, user) => authorize(new URL(url).searchParams, user),
  approve: (url, user) => (grants.get(new URL(url).searchParams.get("code")).user = user),
  "remove-roles": (user) => (users[user].roles = []).length,
  "allow-groups": () => (allowed = listed).length,
  "check-device-scopes": () => (checksDeviceScopes = true),
  "take-only-basic": () => (takesOnlyBasic = true),
};

console.log(`= ${issuer}`);
for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...values] = JSON.parse(line);
  console.log(`= ${commands[name](...values)}`);
}
process.exit();
