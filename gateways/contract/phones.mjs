// Twilio and the daemon of signal-cli, after their documents. Twilio's own library signs each webhook.
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { promisify } from "node:util";

import { readParameters } from "../../cluster-tests/gateways/bot-parameters.mjs";
import { until } from "../../cluster-tests/gateways/host.mjs";
import { OWNER } from "./channels.mjs";
import { Caller, SECRET } from "./webhooks.mjs";

/**
 * @typedef {import("./settings.mjs").Table} Table
 * @typedef {import("./channels.mjs").Sender} Sender
 * @typedef {import("./webhooks.mjs").Reply} Reply
 * @typedef {import("node:http").IncomingMessage} Request
 * @typedef {import("node:http").ServerResponse} Response
 */

const SIGN = "import json, sys; sys.path.append(sys.argv[1]); from twilio.request_validator import RequestValidator; " +
  "print(RequestValidator(sys.argv[2]).compute_signature(sys.argv[3], json.loads(sys.argv[4])))";
const TEXT_CHARACTERS_MAX = 1600;
const UNREACHABLE = 30003;
/** @type {(code: number, status?: number) => Reply} */
const twilioError = (code, status = 400) => [status, { code, status, message: "refused" }];
/** @type {() => string} */
const newSid = () => `SM${randomBytes(16).toString("hex")}`;

export class Twilio extends Caller {
  prefix = "+";
  lacks = ["edit", "file"];
  /** @type {Table} */
  keys = { token: SECRET, account: `AC${"0".repeat(32)}`, number: "+15550099", webhook: "https://bots.test", me: [`+${OWNER}`] };
  /** @type {(number | null)[]} For each next part of an answer: the code with which it fails; a negative one fails at once. */
  failures = [];
  /** @type {Table} */
  seen = { sends: 0 };
  /** The address that the owner has entered at Twilio. */
  url = "https://bots.test/a/shop/bot/sms";
  /** The folder with Twilio's library. */
  library = process.env.FLEET_JUDGES;
  /** @type {Set<string>} */
  #stopped = new Set();
  /** @type {Record<string, Promise<unknown>>} Signing takes time, so each kind of webhook has a queue. A held status delays no message. */
  #last = {};

  /** @type {(url: string, fields: Table) => Promise<string>} */
  async sign(url, fields) {
    const words = ["-ISc", SIGN, this.library, SECRET, url, JSON.stringify(fields)];
    return (await promisify(execFile)("python3", words)).stdout.trim();
  }

  /** @type {(url: string, fields: Table) => Promise<unknown>} */
  #notify(url, fields) {
    const kind = fields.MessageStatus ? "status" : "message";
    const signed = Promise.all([this.sign(url, fields), this.#last[kind]]);
    return (this.#last[kind] = signed.then(([signature]) => {
      const headers = { "content-type": "application/x-www-form-urlencoded", "x-twilio-signature": signature };
      return this.post(url.slice(url.lastIndexOf("/sms")), String(new URLSearchParams(fields)), headers);
    }));
  }

  /** @type {(sender: Sender, content: Table) => void} */
  send({ number, traits }, content) {
    const about = { AccountSid: this.keys.account, MessageSid: newSid(), SmsStatus: "received", ToCity: "", NumMedia: "0" };
    /** @type {Table} */
    const fields = { ...about, From: `+${number}`, To: this.keys.number, Body: "", ...content };
    // A scene states the id of a webhook that it repeats, and a repeat changes nothing at Twilio.
    const word = content.MessageSid ? "" : fields.Body;
    if (/^(stop|stopall|unsubscribe|cancel|end|quit|revoke|optout)$/i.test(word)) this.#stopped.add(fields.From);
    if (/^(start|unstop|yes)$/i.test(word)) this.#stopped.delete(fields.From);
    const url = traits.signsPort ? this.url.replace(".test", ".test:443") : this.url;
    if (!traits.losesWebhook) this.deliver(() => this.#notify(url, fields));
  }

  /** @type {(sender: Sender, text: string) => unknown} */
  say(sender, Body) {
    return this.send(sender, { Body });
  }

  /** @type {(request: Request, response: Response) => Promise<void>} */
  async serve(request, response) {
    const path = request.url.split("?")[0];
    const parameters = await readParameters(request).catch(() => ({}));
    await this.troubles.answer(response, request.method === "POST", async () => {
      const hasToken = request.headers.authorization === `Basic ${btoa(`${this.keys.account}:${SECRET}`)}`;
      const [status, body] = this.answer(path, parameters, hasToken);
      return [status, JSON.stringify(body)];
    });
  }

  /** @type {(path: string, parameters: Table, hasToken: boolean) => Reply} */
  answer(path, parameters, hasToken) {
    const { account, number } = this.keys;
    if (!hasToken) return twilioError(20003, 401);
    if (path === `/2010-04-01/Accounts/${account}/Messages.json`) return this.#accept(parameters);
    if (path !== `/2010-04-01/Accounts/${account}/IncomingPhoneNumbers.json`) return twilioError(20404, 404);
    const entry = { phone_number: number, sms_url: `${this.url}#rc=5&rp=all` };
    return [200, { incoming_phone_numbers: number.includes(parameters.PhoneNumber) ? [entry] : [] }];
  }

  /** @type {(message: Table) => Reply} */
  #accept({ To, From, Body, StatusCallback }) {
    this.seen.sends += 1;
    if (!/^\+\d+$/.test(To)) return twilioError(21211);
    if (From !== this.keys.number) return twilioError(21606);
    if (!Body) return twilioError(21602);
    if (Body.length > TEXT_CHARACTERS_MAX) return twilioError(21617);
    if (this.#stopped.has(To)) return twilioError(21610);
    if (!StatusCallback.startsWith(`${this.url}?`)) return twilioError(21609);
    const code = this.blockedBy.has(Number(To)) ? UNREACHABLE : this.failures.shift();
    if (code < 0) return twilioError(-code, code === -20429 ? 429 : 400);
    if (!code) this.emit("text", Number(To), Body);
    const sid = newSid();
    const outcome = code ? { MessageStatus: "undelivered", ErrorCode: String(code) } : { MessageStatus: "delivered" };
    // The fragment has options for Twilio, which neither sends nor signs it.
    void this.#notify(StatusCallback.split("#")[0], { AccountSid: this.keys.account, MessageSid: sid, From, To, ...outcome });
    return [201, { sid, status: "queued" }];
  }
}

export class Signal extends Caller {
  prefix = "+";
  /** @type {Table} */
  keys = { account: "+15550099", me: [`+${OWNER}`] };
  /** @type {Response | undefined} The daemon keeps nothing for a bot that does not listen. */
  #events;

  constructor() {
    super(undefined);
  }

  /** @returns {Promise<this>} */
  async open() {
    const { hostname, port } = new URL((await super.open()).keys.server);
    Object.assign(this.keys, { server_host: hostname, server_port: Number(port) });
    return this;
  }

  /** @type {(sender: Sender, text: string) => Promise<void>} */
  async say({ number, name, traits }, message) {
    const sourceUuid = `00000000-0000-4000-8000-${String(number).padStart(12, "0")}`;
    const dataMessage = { message, timestamp: Date.now(), groupInfo: traits.group && { groupId: "Z3JvdXA=" } };
    const envelope = { source: `+${number}`, sourceNumber: `+${number}`, sourceUuid, sourceName: name, dataMessage };
    await until("a listener", () => this.#events?.destroyed === false);
    this.#events.write(`event:receive\ndata:${JSON.stringify({ envelope })}\n\n`);
  }

  /** @type {(request: Request, response: Response) => Promise<void>} */
  async serve(request, response) {
    if (request.url === "/api/v1/events") return (this.#events = response).flushHeaders();
    const { id, method, params } = await readParameters(request);
    if (method === "send") this.emit("text", Number(params.recipient?.[0]), params.message);
    return void response.end(JSON.stringify({ jsonrpc: "2.0", id, result: {} }));
  }
}
