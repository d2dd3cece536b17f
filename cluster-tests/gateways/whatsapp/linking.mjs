// The owner's phone, which links a device to an account.
import { randomBytes } from "node:crypto";

import { SERVER, baileys, encoded, node, timestamp } from "./library.mjs";

/** @typedef {import("./library.mjs").Stanza} Stanza */
/** @typedef {import("./account.mjs").Account} Account */

/** @type {(connection: import("./connection.mjs").Connection) => string[]} */
export function offerCodes(connection) {
  const refs = Array.from({ length: 6 }, () => `2@${randomBytes(73).toString("base64")}`);
  const offer = node("pair-device", {}, refs.map((ref) => node("ref", {}, Buffer.from(ref))));
  connection.send(node("iq", { from: SERVER, type: "set", id: "codes" }, [offer]));
  return refs;
}

/**
 * Signs a device. Only its QR code has the secret, so the device notices a misread code.
 * @type {(account: Account, identity: Uint8Array, secret: string, ageS?: number) => Stanza}
 */
export function signDevice(account, identity, secret, ageS) {
  const { Curve, proto } = baileys;
  const phone = Curve.generateKeyPair();
  const link = { rawId: 1, timestamp: Number(timestamp(ageS)), keyIndex: 1 };
  const device = encoded(proto.ADVDeviceIdentity, link);
  const signed = Buffer.concat([baileys.WA_ADV_ACCOUNT_SIG_PREFIX, device, identity]);
  const details = encoded(proto.ADVSignedDeviceIdentity, {
    details: device,
    accountSignatureKey: phone.public,
    accountSignature: Curve.sign(phone.private, signed),
  });
  const hmac = baileys.hmacSign(details, Buffer.from(secret, "base64"));
  const success = node("pair-success", {}, [
    node("device-identity", {}, encoded(proto.ADVSignedDeviceIdentityHMAC, { details, hmac })),
    node("device", account.device),
    node("platform", { name: "android" }),
  ]);
  return node("iq", { from: SERVER, type: "set", id: "scan" }, [success]);
}

/**
 * Returns the credentials of a device that was linked `ageS` ago, and has its history already.
 * @type {(account: Account, ageS: number) => import("baileys").AuthenticationCreds}
 */
export function linkedCredentials(account, ageS) {
  const fresh = baileys.initAuthCreds();
  const success = signDevice(account, fresh.signedIdentityKey.public, fresh.advSecretKey, ageS);
  const { creds } = baileys.configureSuccessfulPairing(success, fresh);
  return { ...fresh, ...creds, me: { ...creds.me, name: "Shop" }, accountSyncCounter: 1 };
}
