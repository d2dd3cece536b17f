// Lists the grants of a fleet, and invites an owner.

import { askFirst, button, command, element, moment, refill, section } from "./dom.js";
import { NAME, NAME_HINT, VERBATIM, choice, form, labelled, outcomeLine, report } from "./forms.js";
import { idOf } from "./health.js";
import { call, change, hasProvider } from "./server.js";

const YEAR = `${365 * 86400}s`;
const RIGHTS = {
  conversations: "May read, answer and erase chats", edit: "May edit the bot", approve: "May approve requests",
};

/** @type {() => Promise<Api.Grant[]>} */
async function allGrants() {
  const grants = [];
  const request = { pageSize: 1000, pageToken: "" };
  do {
    const page = await call("GrantService/ListGrants", request);
    grants.push(...page.grants);
    request.pageToken = page.nextPageToken;
  } while (request.pageToken);
  return grants;
}

/** @type {(grant: Api.Grant) => string} */
function describe({ role, fleetIds, loginEmail, loginGroup, invitationExpireTime, expireTime }) {
  const end = invitationExpireTime ?? expireTime;
  const term = end && (Date.parse(end) < Date.now() ? "expired" : `until ${moment(end)}`);
  const title = role.replace("GRANT_ROLE_", "").toLowerCase();
  return [fleetIds.length > 1 ? `${title} of ${fleetIds.join(", ")}` : title, loginEmail || loginGroup, invitationExpireTime ? `invitation ${term}` : term]
    .filter(Boolean).join(" · ");
}

/**
 * Returns the owner's grant that has this address or group, or else this name. A login reaches only one grant.
 * @type {(wanted: {grantId: string, loginEmail: string, loginGroup: string}) => Promise<Api.Grant | undefined>}
 */
async function grantOfPerson({ grantId, loginEmail, loginGroup }) {
  const owners = (await allGrants())
    .filter((it) => it.role === "GRANT_ROLE_OWNER" && !(it.expireTime && Date.parse(it.expireTime) < Date.now()));
  /** @type {(grant: Api.Grant) => boolean} */
  const isSame = (it) => it.loginEmail.toLowerCase() === loginEmail.toLowerCase() && it.loginGroup === loginGroup;
  return owners.find((it) => (loginEmail || loginGroup) && isSame(it)) ?? owners.find((it) => idOf(it.name) === grantId);
}

/** @type {(known: Api.Grant, fleets: string[], ticked: string[]) => Promise<boolean>} */
function askToRenew({ name, fleetIds, loginEmail, loginGroup, may }, fleets, ticked) {
  const login = loginEmail || loginGroup;
  const losses = Object.entries(RIGHTS).filter(([right]) => may.includes(right) && !ticked.includes(right))
    .map(([, words]) => `This takes the right "${words}" away. `).join("");
  const effect = `${idOf(name)}${login && ` (${login})`} already has ${fleetIds.join(", ")}. This invitation replaces that access, and `
    + `gives the ticked rights for ${fleets.join(", ")}. ${losses}For another person, cancel and choose another name and address.`;
  return askFirst("Is this the same person?", effect, "Yes, invite");
}

/** @type {(fleet: string, links: Map<string, string>, refresh: () => Promise<void>) => HTMLElement} */
function invitationForm(fleet, links, refresh) {
  const name = element("input.field", NAME);
  const way = choice([
    ["link", "A link that works once"],
    ["email", "An address at the login provider"],
    ["group", "A group at the login provider"],
  ]);
  const person = element("input.field", VERBATIM);
  // Nobody else can reach a page on loopback.
  const isPublic = location.protocol === "https:";
  const site = element("input.field",
    { type: "url", required: "", pattern: "https://.+", value: isPublic ? location.origin : "" });
  const wayLabel = labelled("Logs in with", way);
  const personLabel = labelled("Address or group", person);
  wayLabel.hidden = personLabel.hidden = true;
  hasProvider().then((has) => (wayLabel.hidden = !has));
  way.addEventListener("change", () => {
    person.required = way.value !== "link";
    personLabel.hidden = !person.required;
  });
  const rights = Object.entries(RIGHTS).map(([right, words]) =>
    ({ right, words, box: element("input", { type: "checkbox" }, right !== "approve" && { checked: "" }) }));
  const fields = [
    labelled("Owner's name", name, NAME_HINT), wayLabel, personLabel,
    !isPublic && labelled("Public address of the page", site, "Such as https://bots.example.com."),
    element("div", rights.map((it) => element("label.check", it.box, it.words))),
  ];
  return form(fields, "Invite for a year", async () => {
    const wanted = {
      grantId: name.value,
      loginEmail: way.value === "email" ? person.value.trim() : "",
      loginGroup: way.value === "group" ? person.value.trim() : "",
    };
    const known = await grantOfPerson(wanted);
    const fleetIds = [...new Set([...known?.fleetIds ?? [], fleet])].sort();
    const may = rights.filter((it) => it.box.checked).map((it) => it.right);
    if (known && !await askToRenew(known, fleetIds, may)) return;
    const grantId = idOf(known?.name ?? wanted.grantId);
    const { grant, token } = await change("GrantService/CreateGrant", {
      ...wanted, grantId, fleetIds, role: "GRANT_ROLE_OWNER", ttl: YEAR, renew: Boolean(known), may,
      invitation: way.value === "link",
    });
    // A plain login would take the person's first grant, which may be another one.
    links.set(grant?.uniqueId ?? "", `${new URL(site.value).origin}/${token ? `#grant/${token}` : `oidc/start?grant=${grantId}`}`);
    name.value = person.value = "";
    await refresh();
    document.getElementById(`link-${grantId}`)?.scrollIntoView({ block: "center" });
  });
}

/** @type {(grant: Api.Grant, link?: string) => import("./dom.js").Child} Shows a new link for as long as it works. */
function linkOf({ name, loginEmail, loginGroup, invitationExpireTime }, link) {
  const login = loginEmail || loginGroup;
  const words = login
    ? `${login} can now log in with this link.`
    : "Send this link to the owner. It logs one browser in within 7 days, and is shown only until you leave this screen.";
  return link && (login || invitationExpireTime) && element("li.link", { id: `link-${idOf(name)}` }, element("p", words), command(link));
}

/** @type {(fleet: string, refresh: () => Promise<void>) => import("./manage.js").Card} */
export function accessCard(fleet, refresh) {
  const list = element("ul.listed");
  const outcome = outcomeLine();
  /** @type {Map<string, string>} The links that this screen has made, by the unique ids of their grants. */
  const links = new Map();
  /** @type {(grant: Api.Grant) => Promise<void>} */
  const revoke = async ({ name, fleetIds }) => {
    const effect = `Its holder loses all access to ${fleetIds.join(", ")}.`;
    if (!await askFirst(`Revoke ${idOf(name)}?`, effect, "Revoke now")) return;
    await change("GrantService/RevokeGrant", { name }).then(refresh);
  };
  /** @type {(grant: Api.Grant) => HTMLElement} */
  const row = (grant) => element("li.entry",
    element("div", element("b", idOf(grant.name)), element("p.dim", describe(grant))),
    button("Revoke", () => report(outcome, () => revoke(grant))));
  return {
    card: section("Access", list, outcome, invitationForm(fleet, links, refresh)),
    async update() {
      const grants = (await allGrants()).filter((it) => it.fleetIds.includes(fleet));
      refill(list, grants.map((it) => [row(it), linkOf(it, links.get(it.uniqueId))]));
    },
  };
}
