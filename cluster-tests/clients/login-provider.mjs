// Runs oidc-provider at https://10.87.0.254:9443, and logs in the person of the header `x-person`.
// Arguments: the folder node_modules, and the folder with server.pem and server.key.

import { readFileSync } from "node:fs";
import { createServer } from "node:https";

const [modules, folder] = process.argv.slice(2);
const { default: Provider } = await import(`${modules}/oidc-provider/lib/index.js`);

/** @type {Record<string, {email: string, email_verified: boolean, groups?: string[] | string}>} */
const PEOPLE = {
  maria: { email: "Maria@cedar.test", email_verified: true, groups: ["staff"] },
  ben: { email: "ben@cedar.test", email_verified: true, groups: "staff" },
  cleo: { email: "maria@cedar.test", email_verified: true },
  unverified: { email: "maria@cedar.test", email_verified: false },
  stranger: { email: "eve@birch.test", email_verified: true, groups: ["Staff"] },
};

const provider = new Provider("https://10.87.0.254:9443", {
  clients: [{ client_id: "fleet", client_secret: "a secret+of:the/test", redirect_uris: ["https://bots.test/oidc/callback"] }],
  claims: { email: ["email", "email_verified"], groups: ["groups"] },
  conformIdTokenClaims: false,
  features: { devInteractions: { enabled: false } },
  pkce: { required: () => true },
  // Providers differ: Maria's claims are only in the ID token, and Ben's only in the user info.
  // Cleo's ID token lacks groups, and the call for her user info fails.
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: (use) => {
      if (sub === "cleo" && use === "userinfo") throw new Error("the user info is down");
      return { sub, ...use !== { maria: "userinfo", ben: "id_token" }[sub] && PEOPLE[sub] };
    },
  }),
});

/** @type {import("node:http").RequestListener} */
async function answer(request, response) {
  if (!request.url.startsWith("/interaction/")) return provider.callback()(request, response);
  const accountId = request.headers["x-person"] ?? request.url.split("?person=")[1];
  if (!accountId) return response.setHeader("content-type", "text/html").end('<form><button name="person" value="maria">I am Maria</button></form>');
  if (accountId === "locked") return provider.interactionFinished(request, response, { error: "access_denied", error_description: "ask <b>IT" });
  const grant = new provider.Grant({ accountId, clientId: "fleet" });
  grant.addOIDCScope("openid email groups");
  return provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

createServer({ cert: readFileSync(`${folder}/server.pem`), key: readFileSync(`${folder}/server.key`) }, answer).listen(9443, "10.87.0.254");
