// Plays one scene on one channel. `steps.mjs` has the words of a scene.
import assert from "node:assert/strict";

import { until } from "../../cluster-tests/gateways/host.mjs";
import { OWNER } from "./channels.mjs";
import { newPhoto } from "./files.mjs";
import { fill, isTable, mapValues, merge } from "./settings.mjs";

/**
 * @typedef {import("./settings.mjs").Table} Table
 * @typedef {import("./channels.mjs").Sender & {id: string, conversation?: string}} Guest
 * @typedef {Record<string, (scene: Scene, value: any) => unknown>} Steps
 */

const VARIANTS = ["nanobot", "openclaw", "telegram", "whatsapp", "whatsapp_cloud", "web", "slack", "discord", "matrix", "sms", "sample", "whole"];
const LIMIT_MS = Number(process.env.FLEET_STEP_S ?? 120) * 1000;
const CALL = "A guest waits for a person";
const APOLOGY = "Sorry, please call the counter.";
/** The bot that `setup` writes for the audience `everyone`, and a model that is listed with images. */
const USUAL_AGENT = {
  provider: "",
  direct: false,
  model: "model",
  properties: { images: true },
  bot: {
    audience: "everyone",
    apology: APOLOGY,
    allow: [],
    guest_messages_per_day: 100,
    time_zone: "Pacific/Kiritimati",
    history_tokens: 6000,
    transcription: "main/whisper",
  },
};

let lastNumber = OWNER;
/** A late answer to the guests of a failed scene must not fail the next one. */
let lastOfFailedScene = OWNER;

/** @type {(value: any, names: string[]) => any} Resolves each `{by: {nanobot: A, openclaw: B}}`. */
export function choose(value, names) {
  if (Array.isArray(value)) return value.map((it) => choose(it, names));
  if (!isTable(value)) return value;
  if (!value.by) return mapValues(value, (it) => choose(it, names));
  assert.ok(Object.keys(value.by).every((it) => VARIANTS.includes(it)), "`by` has an unknown name");
  return choose(value.by[names.find((it) => it in value.by)], names);
}

/**
 * Compares only the stated keys. `~` begins a pattern, `>` and `<` a bound, and null is an absence.
 * @type {(actual: any, expected: any) => boolean}
 */
export function fits(actual, expected) {
  if (Array.isArray(expected) && actual?.length !== expected.length) return false;
  if (expected instanceof Object) {
    return Object.entries(expected).every(([key, it]) => fits(actual?.[key], it));
  }
  const [, sign, rest] = /^([~<>])(.*)/s.exec(expected) ?? [];
  const text = typeof actual === "string" ? actual : JSON.stringify(actual ?? "");
  if (sign === "~") return new RegExp(rest, "s").test(text);
  if (sign) return sign === "<" ? actual < Number(rest) : actual > Number(rest);
  return expected === null ? !actual : actual === expected;
}

export class Scene {
  /** @type {Record<string, Guest>} */
  guests = {};
  /** @type {Record<string, string[]>} The texts in each chat. */
  heard = {};
  /** @type {Record<string, string[]>} */
  expected = {};
  /** @type {Table} The channel's report when the scene began, if the same process still runs. */
  before = {};
  /** @type {any} The reply to the last request of an owner or of the node. */
  reply;
  /** @type {Table} Measurements to print. */
  figures = {};
  /** @type {Table} Releases what `hold` has held. */
  held = {};
  /** @type {Guest} */
  guest;

  /**
   * @param {import("./stage.mjs").Stage} stage
   * @param {string} channelName
   * @param {Steps} steps
   */
  constructor(stage, channelName, steps) {
    this.stage = stage;
    this.channelName = channelName;
    this.channel = stage.channels[channelName];
    this.steps = steps;
    /** @type {Table} */
    this.variables = { ...stage.variables, apology: APOLOGY, channel: channelName };
    this.photo = newPhoto();
    this.turnTo("Ada");
  }

  /** @type {(name: string) => void} A new name is a person who has never written. */
  turnTo(name) {
    const number = name === "owner" ? OWNER : (lastNumber += 1);
    const id = `${this.channelName}:${this.channel.prefix ?? ""}${number}${this.channel.suffix ?? ""}`;
    this.guest = this.guests[name] ??= { number, name, id, traits: {} };
  }

  /** @type {(what: string, look: () => any, expected: unknown) => Promise<void>} */
  async await(what, look, expected) {
    let seen;
    await until(what, async () => fits((seen = await look()), expected), LIMIT_MS).catch((error) => {
      const [wanted, found] = [expected, seen].map((it) => JSON.stringify(it));
      throw new Error(`${error.message}: expected ${wanted}, not ${found}`);
    });
  }

  /** @type {(name?: string) => Promise<Table>} Returns a report with the counts of this scene. */
  async report(name = this.channelName) {
    const { stage, before } = this;
    const report = (await stage.gateway.probe(stage).catch(() => ({})))[name] ?? {};
    const { counts = { received: 0, answered: 0, left: {} } } = report;
    const open = Object.values(counts.left).reduce((rest, it) => rest - it, counts.received);
    return {
      ...report,
      ...counts,
      open: open - counts.answered,
      refused: report.refused - (before.refused || 0),
      received: counts.received - (before.received ?? 0),
      answered: counts.answered - (before.answered ?? 0),
      left: mapValues(counts.left, (count, reason) => count - (before.left?.[reason] ?? 0)),
    };
  }

  /** @returns {Promise<void>} Waits until each message is answered, or left for a reason. */
  async settle() {
    await this.await("acknowledgements", () => this.channel.unacknowledged, 0);
    await this.await("balanced counts", () => this.report(), { unanswered: null, open: 0 });
  }

  /** @type {(steps: Table[]) => Promise<void>} */
  async run(steps) {
    for (const { if: condition, ...step } of steps) {
      if (condition && ![this.stage.name, this.channelName].includes(condition)) continue;
      for (const [word, value] of Object.entries(step)) {
        assert.ok(Object.hasOwn(this.steps, word), `a step has the unknown key ${word}`);
        const variables = { ...this.variables, guest: this.guest.id, number: this.guest.number };
        try {
          await this.steps[word](this, value?.steps ? value : fill(value, variables));
        } catch (error) {
          throw value?.steps ? error : new Error(`${JSON.stringify(step)}: ${error.message}`);
        }
      }
    }
  }

  /** @type {(scene: Table) => Promise<void>} */
  async play({ agent = {}, steps, tolerates_repeats, ignores, ends_unsettled }) {
    const { stage, channel } = this;
    // Any takeover can call the owner on all channels, and a kill can repeat the call in a later scene.
    const hearsCalls = /"(call_person|owner_reads)"/.test(JSON.stringify([agent, steps]));
    const hear = (chat, text) => {
      if (!hearsCalls && Number(chat) === OWNER && text.startsWith(CALL)) return;
      if (chat > OWNER && chat <= lastOfFailedScene) return;
      const isRepeat = tolerates_repeats && this.heard[chat]?.includes(text);
      if (!isRepeat && !(ignores && fits(text, ignores))) (this.heard[chat] ??= []).push(text);
    };
    channel.on("text", hear);
    Object.assign(stage.model, { behaviour: {}, calls: [] });
    Object.assign(stage.shop, { calls: [], faults: [] });
    try {
      // The usual properties would hide what a gateway makes of a real model's name.
      const usual = agent.provider ? { ...USUAL_AGENT, properties: {} } : USUAL_AGENT;
      await stage.start(merge(usual, agent));
      this.before = await this.report();
      await this.run(steps);
      if (ends_unsettled) return await stage.host.stop("SIGKILL");
      await this.settle();
      assert.ok(!(await this.report()).left.unexplained, "a message has vanished");
      const expected = { ...mapValues(this.heard, () => []), ...this.expected };
      assert.ok(fits(this.heard, expected), `the guests have read ${JSON.stringify(this.heard)}`);
    } catch (error) {
      lastOfFailedScene = lastNumber;
      throw error;
    } finally {
      channel.off("text", hear).setTrouble?.();
      if (channel.bot) channel.bot.refuses = undefined;
      channel.unreachable &&= [];
      Object.values(this.held).forEach((release) => release());
      stage.isShareTiny = false;
      if (JSON.stringify(steps).includes('"edit_bot"')) stage.editBot({});
    }
  }
}
