// Lets an owner read, take over, block and erase the chats of a whole gateway with the keys of a
// bot. Prints a line per scene.
//
// Usage: node conversations.mjs INSTALLATION [SCENE...]
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

import { sendReply } from "../model-service.mjs";
import { PHOTO } from "../whatsapp/media.mjs";
import { botConfig } from "./bot-config.mjs";
import { Gateway } from "./gateway.mjs";
import { askHistory, search } from "./history.mjs";
import { until } from "./host.mjs";

const [installation, ...wanted] = process.argv.slice(2);
const CHANNELS = ["telegram", "whatsapp"];
const OWNER = 15550100;
const STEP_MS = 90_000;
const invited = Array.from({ length: 40 }, (_, index) => String(OWNER + 1 + index));
const people = { me: [String(OWNER)], invited };
const bot = {
  audience: "invited", apology: "Sorry.", allow: [], guest_messages_per_day: 5,
  me: { telegram: people.me, whatsapp: people.me },
};

/** @type {string[]} The model's requests. */
const prompts = [];
/** @type {Map<string, Guest>} */
const guests = new Map();
let lastNumber = OWNER;

/** Its model repeats the last word with `say-`, and first reads the menu if that is the word. */
class Bot extends Gateway {
  /** @type {import("node:http").RequestListener} */
  async complete(request, response) {
    const call = await json(request).catch(() => ({ messages: [] }));
    prompts.push(JSON.stringify(call.messages));
    await this.thinking;
    const word = prompts.at(-1).replace(/<<<BEGIN_OPENCLAW.*?<<<END_OPENCLAW/g, "")
      .match(/(?<=say-)\w+/g)?.at(-1);
    const tool = word === "menu" && !prompts.at(-1).includes("Tea costs") &&
      { name: "read", arguments: { path: "skills/menu/SKILL.md" } };
    sendReply(call, { content: `Well, ${word}`, tool }, response);
  }

  /** @type {(config: any) => object} */
  adjust({ channels: { telegram }, ...base }) {
    delete base.session;
    delete base.tools;
    base.models.providers.fleet.models[0].input = ["text", "image"];
    const channels = {
      telegram: { ...people, token: telegram.botToken, server: telegram.apiRoot }, whatsapp: people,
    };
    const { home } = this.host;
    this.environment = { GATEWAY_BOT: JSON.stringify(bot), TMPDIR: `${home}/tmp` };
    const logging = { file: `${home}/logs/openclaw.log`, consoleStyle: "json" };
    return botConfig({ ...bot, channels }, home, { ...base, logging });
  }
}

const gateway = new Bot(installation);
const { host } = gateway;

/** @type {(op: string, keys?: object) => Promise<any>} */
const request = (op, keys) => askHistory(`${installation}/tuning`,
  { HOME: host.home, GATEWAY_BOT: JSON.stringify(bot) }, { op, limit: 100, ...keys });

/** @type {(op: string, keys?: object) => Promise<any>} */
async function succeed(op, keys) {
  const response = await until(op, async () => {
    const attempt = await request(op, keys);
    return attempt.error !== "not_now" && attempt;
  }, STEP_MS);
  assert.equal(response.error, undefined, `${op}: ${response.message}`);
  return response;
}

class Guest {
  /** @type {string[]} */
  heard = [];
  typings = 0;
  name = "Ada";

  /**
   * @param {string} channel
   * @param {number} number
   */
  constructor(channel, number = (lastNumber += 1)) {
    this.channel = channel;
    this.number = number;
    const person = `${channel === "whatsapp" ? "+" : ""}${number}`;
    this.guest = `${channel}:${person}`;
    this.conversation = `agent:main:${channel}:direct:${person}`;
    guests.set(`${channel} ${number}`, this);
  }

  /** @type {(text: string, hasPhoto?: boolean) => void} Only WhatsApp's stand-in has photos. */
  write(text, hasPhoto) {
    const { name, number } = this;
    if (this.channel === "whatsapp") {
      void gateway.account.write({ phone: String(number), text, hasPhoto, name });
      return;
    }
    const { from, chat } = gateway.telegram.write(number, text).update.message;
    from.first_name = chat.first_name = name;
  }

  /** @type {(text: string) => Promise<void>} */
  async hear(text) {
    await until(`${this.guest} to hear ${text}`, () => this.heard.includes(text), STEP_MS);
    await gateway.awaitReport(this.channel, { unanswered: 0 }, STEP_MS);
  }

  /** @type {(word: string, hasPhoto?: boolean) => Promise<void>} */
  async ask(word, hasPhoto) {
    this.write(`say-${word}`, hasPhoto);
    await this.hear(`Well, ${word}`);
  }

  /** @type {(word: string) => Promise<() => void>} Leaves one turn running, and one queued. */
  async beginTurns(word) {
    const release = gateway.holdModel();
    const before = prompts.length;
    this.write(`say-${word}`);
    await until("a turn", () => prompts.length > before, STEP_MS);
    this.write(`${word}?`);
    // No report tells when the message has reached the queue.
    await sleep(3000);
    return release;
  }

  /** @type {(op: string, keys?: object) => Promise<any>} */
  owner(op, keys) {
    return succeed(op, { guest: this.guest, conversation: this.conversation, ...keys });
  }

  /** @type {(expected: string[]) => Promise<void>} */
  async awaitLines(expected) {
    const lines = async () =>
      (await this.owner("read")).messages.map(({ author, text }) => `${author}: ${text}`);
    await until("a line", async () => (await lines()).length >= expected.length, STEP_MS)
      .catch(() => {});
    assert.deepEqual(await lines(), expected);
  }
}

/** @type {() => Guest[]} */
const newGuests = () => CHANNELS.map((channel) => new Guest(channel));

/** @type {(keys: object) => Promise<void>} Goes on from a copy, as after the loss of a node. */
async function failOver(keys) {
  host.takeCopy();
  await host.cut();
  assert.equal((await request("unblock", { guest: "telegram:1" })).error, "not_now");
  await succeed("list");
  Object.assign(bot, keys);
  await gateway.configure();
  await gateway.start();
}

/** @type {(guest: Guest) => Promise<object>} */
const awaitStranger = ({ number }) => until("a stranger", async () => {
  const { requests } = await gateway.call("channels.pairing.list");
  return requests.find((it) => it.senderId.endsWith(number));
}, STEP_MS);

/** @type {(guest: Guest) => Promise<void>} */
async function admit(guest) {
  guest.write("may I?");
  const { channel, accountId, requestId } = await awaitStranger(guest);
  await gateway.call("channels.pairing.approve", { channel, accountId, requestId });
}

/** @type {Record<string, () => Promise<unknown>>} */
const SCENES = {
  async read() {
    // The services round their times down to seconds.
    const periods = [{ from_ms: Date.now() - 1000, to_ms: Date.now() * 2 }];
    const all = newGuests();
    for (const guest of all) await guest.ask("menu");
    host.child.kill("SIGSTOP");
    for (const guest of all) {
      await guest.awaitLines(["guest: say-menu", "bot: Well, menu"]);
      const { conversation, messages } = await guest.owner("read");
      assert.partialDeepStrictEqual(conversation,
        { guest: guest.guest, guest_name: "Ada", message_count: 2, preview: "Well, menu" });
      assert.match(JSON.stringify(messages[1].tool_calls), /"read".*SKILL.md.*Tea costs 3/);
      assert.deepEqual((await guest.owner("list")).conversations, [conversation]);
      assert.deepEqual((await guest.owner("export")).transcripts, [{ conversation, messages }]);
    }
    const { periods: [activity], accounts } = await succeed("count", { periods });
    assert.deepEqual(accounts, { telegram: "@shop_bot" });
    assert.partialDeepStrictEqual(activity, { guests: 2, messages: 2, answers: 2 });
    host.child.kill("SIGCONT");
  },
  async takeover() {
    const all = newGuests();
    const blocked = newGuests();
    const answer = { text: "Marta here", request_id: "1" };
    const lines = ["guest: say-human", "guest: human?", "owner: Marta here"];
    for (const guest of all) {
      const release = await guest.beginTurns("human");
      assert.equal((await request("answer", { ...guest, ...answer })).error, "not_taken_over");
      await guest.owner("take_over");
      await gateway.awaitReport(guest.channel, { unanswered: 0 }, STEP_MS);
      release();
      await guest.owner("answer", answer);
      await guest.hear(answer.text);
      await guest.awaitLines(lines);
    }
    for (const guest of blocked) await guest.owner("block");
    const before = prompts.length;
    await failOver({});
    for (const guest of blocked) guest.write("say-rudeness");
    // These messages would pass the daily limit.
    const texts = ["thanks", "stop", "/new", "a table for four"];
    for (const guest of all) {
      guest.typings = 0;
      await guest.owner("answer", answer);
      const expected = [...lines];
      for (const text of texts) {
        guest.write(text);
        expected.push(`guest: ${text}`);
        await guest.awaitLines(expected);
      }
      await gateway.awaitReport(guest.channel, { unanswered: 0 }, STEP_MS);
      assert.deepEqual([guest.typings, prompts.length], [0, before]);
    }
    for (const guest of all) {
      await guest.owner("hand_back");
      await guest.ask("again");
      assert.match(prompts.at(-1), /Marta here.*a table for four/);
      assert.deepEqual(guest.heard, [answer.text, "Well, again"]);
    }
    for (const guest of blocked) {
      assert.equal((await guest.owner("list")).total, 0);
      await guest.owner("unblock");
      await guest.ask("pardon");
      assert.deepEqual(guest.heard, ["Well, pardon"]);
      assert.doesNotMatch(prompts.at(-1), /rudeness/);
    }
  },
  async undelivered() {
    for (const guest of newGuests()) {
      const awaitMarks = (...marks) => until(`the marks ${marks}`, async () => {
        const { messages } = await guest.owner("read");
        const answers = messages.filter((it) => it.author === "owner");
        return answers.map((it) => it.undelivered || "sent").join() === marks.join();
      }, STEP_MS);
      await guest.ask("hello");
      await guest.owner("take_over");
      gateway.setTrouble("429");
      await guest.owner("answer", { text: "Late" });
      await awaitMarks("waiting");
      gateway.setTrouble();
      await guest.hear("Late");
      await awaitMarks("sent");
      if (guest.channel === "telegram") gateway.telegram.blockedBy.add(guest.number);
      else gateway.setTrouble("429");
      await guest.owner("answer", { text: "Never" });
      if (guest.channel === "whatsapp") await guest.owner("block");
      await awaitMarks("sent", "failed");
      gateway.setTrouble();
    }
  },
  async erase() {
    const words = ["quixotry", "Zebulon", PHOTO];
    for (const channel of CHANNELS) {
      const other = new Guest(channel, 155599991);
      const guest = Object.assign(new Guest(channel, 15559999), { name: "Zebulon" });
      for (const it of [other, guest]) await admit(it);
      await other.ask("neighbour");
      await guest.ask("quixotry", true);
      // OpenClaw compresses a long message. The answer waits in the outbox.
      gateway.setTrouble("429");
      guest.write("say-quixotry ".repeat(250));
      await gateway.awaitReport(channel, { detail: "status 429" }, STEP_MS);
      const release = await guest.beginTurns("quixotry");
      assert.notDeepEqual(search(host.home, words), []);
      assert.equal((await guest.owner("erase")).erased, 1);
      assert.deepEqual(search(host.home, words), []);
      gateway.setTrouble();
      release();
      await other.ask("still");
      assert.match(prompts.at(-1), /Well, neighbour/);
      guest.write("quixotry");
      await awaitStranger(guest);
      assert.equal((await guest.owner("erase")).erased, 0);
      guest.name = "Ada";
      await admit(guest);
      await guest.ask("anew");
      assert.doesNotMatch(prompts.at(-1), /quixotry|Zebulon/);
      assert.deepEqual(guest.heard, ["Well, quixotry", "Well, anew"]);
      assert.deepEqual(search(host.home, words), []);
    }
    assert.deepEqual(readFileSync(`${host.work}/log`, "utf8").match(/.*quixotry.*/g), null);
  },
  async api() {
    const content = PHOTO.toString("base64");
    const attachments = [{ type: "image", mimeType: "image/png", content }];
    const message = { message: "say-xylophone", sessionKey: "Desk", idempotencyKey: randomUUID() };
    await gateway.call("agent", { ...message, attachments }, STEP_MS);
    const [{ guest, preview }] = (await succeed("list")).conversations;
    assert.deepEqual([guest, preview], ["api:desk", "Well, xylophone"]);
    await succeed("erase", { guest });
    assert.deepEqual(search(host.home, ["xylophone", PHOTO, content]), []);
  },
  async forget() {
    const all = CHANNELS.map((channel) => new Guest(channel, 15558888));
    for (const guest of all) {
      await admit(guest);
      await guest.ask("yesteryear");
    }
    await failOver({ forget_after_s: 3600 });
    const wakeMs = async () => (await gateway.call("cron.status")).nextWakeAtMs - Date.now();
    await until("the end of a pass", async () => (await wakeMs()) > 3_600_000, STEP_MS);
    assert.ok((await wakeMs()) <= 86_400_000);
    for (const guest of all) assert.equal((await guest.owner("list")).total, 1);
    await failOver({ forget_after_s: 10 });
    await until("oblivion", () => search(host.home, ["yesteryear"]).length === 0, STEP_MS);
    for (const guest of all) {
      await guest.ask("today");
      assert.doesNotMatch(prompts.at(-1), /yesteryear/);
    }
  },
  async me() {
    await failOver({ audience: "me", forget_after_s: undefined });
    const guest = Object.assign(new Guest("telegram", OWNER), { conversation: "agent:main:main" });
    await guest.ask("soliloquy");
    await guest.owner("take_over");
    await guest.owner("answer", { text: "Myself" });
    await guest.hear("Myself");
    assert.equal((await guest.owner("erase")).erased, 1);
    await guest.ask("anew");
    assert.deepEqual(search(host.home, ["soliloquy"]), []);
  },
};

const names = wanted.length > 0 ? wanted : Object.keys(SCENES);
for (const name of names) assert.ok(SCENES[name], `${name} is none of ${Object.keys(SCENES)}`);
const skill = "---\nname: menu\ndescription: Our prices\n---\nTea costs 3.";
host.write(`${host.home}/workspace/skills/menu/SKILL.md`, skill);
host.write(`${host.home}/tmp/empty`, "");
await gateway.addTelegram();
await gateway.addWhatsApp();
gateway.telegram.on("typing", (id) => (guests.get(`telegram ${id}`).typings += 1));
gateway.telegram.on("text", (id, text) => guests.get(`telegram ${id}`).heard.push(text));
gateway.account.on("text", ({ phone, text }) => guests.get(`whatsapp ${phone}`).heard.push(text));
await gateway.start();
for (const scene of names) {
  await SCENES[scene]();
  console.log(JSON.stringify({ scene }));
}
process.exit(0);
