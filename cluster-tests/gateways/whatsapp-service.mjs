// Stands in for WhatsApp's servers and for phones. Speaks the real protocol (Noise, pairing and
// Signal) with the library of OpenClaw's plugin. The folder `whatsapp` has the parts.
//
// The stand-in assumes these rules, which no test has compared with the real service:
//
// - The service repeats a message at each connection, until a receipt or an `ack` names it.
// - A phone answers a retry receipt with the same id in a new session.
// - A phone drops a message with a used key in silence, and asks for any other unreadable one.
// - A phone shows a message only once, if the bot repeats it with the same id.
//
// Import `startWhatsApp`, or run: node whatsapp-service.mjs INSTALLATION HOST PORT
//
//   GET  /environment  answers with the variables that lead a gateway here, as JSON
//   POST /next-code    replaces the QR codes now; the library does so only after 60 s
//   POST /scan         links the device whose QR code has the body as its text
//   POST /customer     sends the body from +15550100, and answers with the reply
//   POST /stranger     sends the body from +15550100, and awaits no reply
//   POST /unlink       ends the link, as the phone's list of devices does
import { once } from "node:events";

import { loadLibrary } from "./whatsapp/library.mjs";
import { Service } from "./whatsapp/service.mjs";

const REPLY_TIMEOUT_MS = 180_000;

/** @type {(installation: string, host: string, port: number) => Promise<Service>} */
export async function startWhatsApp(installation, host, port) {
  await loadLibrary(installation);
  const service = new Service();
  await service.listen(host, port);
  return service;
}

if (import.meta.main) {
  const [installation, host, port] = process.argv.slice(2);
  const service = await startWhatsApp(installation, host, Number(port));
  /** @type {import("./whatsapp/account.mjs").Account} */
  let account;
  service.routes = {
    "/environment": () => JSON.stringify(service.environment()),
    "/next-code": () => service.replaceCodes(),
    "/scan": async (code) => {
      account = await service.scan("15550199", code);
      return "linked";
    },
    "/customer": async (text) => {
      const reply = once(account, "text", { signal: AbortSignal.timeout(REPLY_TIMEOUT_MS) });
      const [[shown]] = await Promise.all([reply, account.write({ phone: "15550100", text })]);
      return shown.text;
    },
    "/stranger": (text) => void account.write({ phone: "15550100", text }),
    "/unlink": () => service.unlink(account),
  };
}
