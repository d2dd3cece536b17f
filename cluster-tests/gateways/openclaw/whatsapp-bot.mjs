// Runs OpenClaw's WhatsApp plugin with its spool, but without a gateway, which would need ten
// times as long for each start. The bot sends each text and each photo back.
//
// Usage: node whatsapp-bot.mjs INSTALLATION
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { loadFunction } from "./modules.mjs";

const DIST = `${process.argv[2]}/node_modules/openclaw/dist`;
const PLUGIN = `${DIST}/extensions/whatsapp/dist/{.setup,.}`;
const TURN_MS = 100;
// The Signal library prints whole sessions, which a gateway leaves out of its log, too.
console.info = () => {};

const openSpool = await loadFunction(`${DIST}/ingress-queue-*.mjs`, "createChannelIngressQueue");
const setRuntime = await loadFunction(`${PLUGIN}/runtime-*`, "setWhatsAppRuntime");
const monitor = await loadFunction(`${PLUGIN}/monitor-*`, "monitorWebInbox");
const sdk = await import(`${DIST}/plugin-sdk/channel-ingress-runtime.js`);
const ingress = { resolveStable: sdk.resolveStableChannelMessageIngress };
setRuntime({ channel: { inbound: { ingress } } });

const allowFrom = process.env.PHONES.split(",");
const inbox = await monitor({
  cfg: { channels: { whatsapp: { allowFrom, groupPolicy: "open" } } },
  accountId: "default",
  authDir: `${process.env.HOME}/credentials`,
  durableInboundQueue: openSpool({ channelId: "whatsapp" }),
  // The plugin has such a window after a reconnect.
  appendReplyWindow: { afterMs: Date.now() - 60_000, untilMs: Infinity, maxAgeMs: 60_000 },
  async onMessage({ payload: { body, media }, platform }) {
    await sleep(TURN_MS);
    if (!media) return platform.reply(body);
    const preview = { width: 1, height: 1, jpegThumbnail: "AA==" };
    return platform.sendMedia({ image: readFileSync(media.path), caption: body, ...preview });
  },
});
process.on("SIGTERM", () => inbox.close().then(() => process.exit()));
