// Hands OpenClaw's plugin hooks to the tuning `guests`. OpenClaw loads a plugin again after each
// change of its configuration, so all state lives in the tuning.
export default {
  id: "fleet-guests",
  /** @type {(api: object) => void} */
  register(api) {
    const tuning = globalThis[Symbol.for("gateway-tuning")];
    if (tuning?.applied.includes("guests")) tuning.require("./guests.cjs").register(api);
  },
};
