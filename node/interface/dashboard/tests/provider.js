// An OpenID Connect provider for tests: `node provider.js HOST DIRECTORY REDIRECT_URI`, with cert.pem and key.pem in the directory.
// It prints its issuer, and then answers each line of JSON, such as ["disable", "ben"], with one line.

/* global fetch */
import { Buffer } from "node:buffer";
import { generateKeyPairSync, sign } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import process from "node:process";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { URL, URLSearchParams } from "node:url";
import Provider from "oidc-provider";

const [host, directory, redirectUri] = process.argv.slice(2);
const groups = new Map([
  ["ana", ["ops"]],
  ["ben", ["developers"]],
  ["cy", ["acme"]],
  ["eve", ["guests"]],
]);
const [key, otherKey] = [0, 1].map(() => generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey);

const server = createServer({ cert: readFileSync(`${directory}/cert.pem`), key: readFileSync(`${directory}/key.pem`) });
await once(server.listen(0, host), "listening");
const issuer = `https://${host}:${server.address().port}`;

// The package's own pages load a font from another host.
const show = (context, html = "Done") =>
  (context.body = `<!DOCTYPE html>${html.replace("</form>", "<button>Continue</button></form>")}`);

const provider = new Provider(issuer, {
  jwks: { keys: [{ ...key.export({ format: "jwk" }), kid: "first" }] },
  conformIdTokenClaims: false,
  cookies: { keys: ["for tests"] },
  claims: { profile: ["preferred_username"], groups: ["groups"] },
  ttl: Object.fromEntries(
    [
      "AccessToken",
      "ClientCredentials",
      "DeviceCode",
      "Grant",
      "IdToken",
      "Interaction",
      "RefreshToken",
      "Session",
    ].map((kind) => [kind, 1800]),
  ),
  clients: [
    {
      client_id: "godwit",
      token_endpoint_auth_method: "none",
      redirect_uris: [redirectUri],
      grant_types: ["authorization_code", "refresh_token", "urn:ietf:params:oauth:grant-type:device_code"],
    },
    {
      client_id: "ci",
      client_secret: "secret",
      token_endpoint_auth_method: "client_secret_post",
      grant_types: ["client_credentials"],
      response_types: [],
    },
  ],
  features: {
    devInteractions: { enabled: false },
    clientCredentials: { enabled: true },
    deviceFlow: { enabled: true, userCodeInputSource: show, userCodeConfirmSource: show, successSource: show },
    resourceIndicators: {
      getResourceServerInfo: (_, resource) => ({
        scope: "",
        audience: resource.replace("urn:", ""),
        accessTokenFormat: "jwt",
      }),
    },
  },
  renderError: (context, error) => (context.body = error),
  findAccount: (_, id) => {
    const name = id.replace("id-", "");
    // Only ben has his groups in the ID token too.
    const claims = (use) => ({
      sub: id,
      preferred_username: name,
      groups: use === "userinfo" || name === "ben" ? groups.get(name) : undefined,
    });
    return groups.has(name) ? { accountId: id, claims } : undefined;
  },
});

/** Asks for a name, and consents to all scopes. */
async function interact(request, response) {
  const { params } = await provider.interactionDetails(request, response);
  if (request.method === "GET") {
    response.setHeader("content-type", "text/html");
    return response.end(
      `<form method="post" action="${request.url}"><label>Account <input name="login"></label><button>Continue</button></form>`,
    );
  }
  const accountId = `id-${new URLSearchParams(await text(request)).get("login")}`;
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  await provider.interactionFinished(request, response, {
    login: { accountId },
    consent: { grantId: await grant.save() },
  });
}

let isUp = true;
const answer = provider.callback();
server.on("request", (request, response) => {
  if (isUp) (request.url.startsWith("/interaction/") ? interact : answer)(request, response);
  else request.destroy();
});

const commands = {
  disable: (name) => groups.delete(name),
  regroup: (name, group) => groups.set(name, group ? [group] : undefined).size,
  up: (value) => (isUp = value),

  /** Follows the redirects and submits the forms of the device flow, as a user's browser does. */
  async approve(url, login) {
    const cookies = new Map();
    for (let body, step = 0; step < 12; step += 1) {
      const headers = { cookie: [...cookies.values()].join("; ") };
      const response = await fetch(url, { method: body ? "POST" : "GET", body, headers, redirect: "manual" });
      for (const cookie of response.headers.getSetCookie()) cookies.set(cookie.split("=")[0], cookie.split(";")[0]);
      const page = await response.text();
      const [target, action] = [response.headers.get("location"), /action="([^"]+)"/.exec(page)?.[1]];
      if (!target && !action) return page;
      const fields = [...page.matchAll(/name="(\w+)" value="([^"]*)"/g)].map(([, name, value]) => [name, value]);
      url = new URL(target ?? action, url);
      body = target ? undefined : new URLSearchParams([...fields, ["login", login]]);
    }
    return "the forms do not end";
  },

  /** The access token of the client `ci`. */
  async token(audience) {
    const body = new URLSearchParams({
      grant_type: "client_credentials",
      client_id: "ci",
      client_secret: "secret",
      resource: `urn:${audience}`,
    });
    return (await (await fetch(`${issuer}/token`, { method: "POST", body })).json()).access_token;
  },

  /** Such a token with other claims, signed with the key "own", "other" or "none". */
  async forge(changes, signer) {
    const claims = JSON.parse(Buffer.from((await this.token("godwit")).split(".")[1], "base64url"));
    const header = { alg: signer === "none" ? "none" : "RS256", typ: "at+jwt", kid: "first" };
    const signed = [header, { ...claims, ...changes }]
      .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
      .join(".");
    return `${signed}.${signer === "none" ? "" : sign("sha256", Buffer.from(signed), signer === "own" ? key : otherKey).toString("base64url")}`;
  },
};

const print = (value) => process.stdout.write(`= ${value}\n`);
print(issuer);
for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...values] = JSON.parse(line);
  print(await commands[name](...values));
}
process.exit();
