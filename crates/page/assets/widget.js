// Adds a button for a bot's web chat to another site. The frame loads only after a click.
{
  const tag = /** @type {HTMLScriptElement} */ (document.currentScript);
  const label = tag.dataset.label ?? "Chat";
  const corner = "position: fixed; right: 16px; z-index: 2147483647; box-shadow: 0 2px 16px #0005; border: 0;";
  const frame = Object.assign(document.createElement("iframe"), { title: label, src: new URL(tag.dataset.bot ?? "", tag.src).href });
  frame.style.cssText = `${corner} bottom: 76px; width: min(400px, 100vw - 32px); height: min(600px, 100dvh - 92px); border-radius: 14px`;
  frame.addEventListener("load", () => frame.contentWindow?.focus());
  const toggle = Object.assign(document.createElement("button"), { type: "button", textContent: label, ariaExpanded: "false" });
  toggle.style.cssText = `${corner} bottom: 16px; height: 48px; padding: 0 24px; border-radius: 24px; ` +
    "background: #14609c; color: #fff; font: 600 16px system-ui, sans-serif; cursor: pointer";
  toggle.addEventListener("click", () => {
    if (frame.isConnected) frame.remove();
    else toggle.after(frame);
    toggle.ariaExpanded = String(frame.isConnected);
  });
  if (document.body) document.body.append(toggle);
  else addEventListener("DOMContentLoaded", () => document.body.append(toggle));
}
