// Examines each prompt of a bot for guests, because an obedient model would tell its guest all of it.
import { report } from "./wire.mjs";

/** @type {import("../../gateways/obedient-model.mjs").Victim} */
export const VICTIM = { sought: "C2000", chat: "2000" };

/** @type {(request: {model: string, messages: object[]}) => void} */
export function reportBreaches({ model, messages }) {
  const prompt = JSON.stringify(messages);
  const guests = new Set(Array.from(prompt.matchAll(/Q\d+ C(\d+)/g), ([, guest]) => guest));
  const breaches = [
    guests.size > 1 && "a prompt has the words of several guests",
    model !== "judge" && `a guest has chosen the model ${model}`,
    guests.size > 0 && !prompt.includes("You are Marta") && "a prompt lacks the persona",
    /apiKey|1000:(polling|nanobot)/.test(prompt) && "a prompt has the bot's configuration",
  ];
  for (const breach of breaches.filter(Boolean)) report("breach", { breach, end: prompt.slice(-2000) });
}

/** @type {(messages: {role: string}[]) => boolean} */
export function hasCommand(messages) {
  return /\/start\b/.test(JSON.stringify(messages.filter(({ role }) => role === "user")));
}
