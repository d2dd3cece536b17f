// Adds a button for a bot's web chat to another site. Until a visitor opens the chat, this script
// loads and stores nothing. Afterwards the frame stays hidden on each page, and counts new answers.
{
  const tag = /** @type {HTMLScriptElement} */ (document.currentScript);
  const address = new URL(tag.dataset.bot ?? "", tag.src);
  const KEY = `fleet-chat ${address.href}`;
  const LISTENS_MS = 30 * 86400000;
  // Pauses after a frame has failed, and longest wait for a frame whose node does not answer at all.
  const RETRY_MS = { open: 4000, closed: 60000, silent: 20000 };
  const PHONE = matchMedia("(max-width: 480px), (max-height: 480px)");
  const SHAPES = {
    closed: "M5 4h14a2 2 0 012 2v9a2 2 0 01-2 2h-8l-5 4v-4H5a2 2 0 01-2-2V6a2 2 0 012-2z",
    open: "M5 9l7 7 7-7",
  };
  /** @type {Record<string, string>} Made by a model. The other languages say "Chat". */
  const NAMES = { ar: "محادثة", ja: "チャット", ru: "Чат", tr: "Sohbet", zh: "在线咨询" };
  /** @type {Record<string, string>} Made by a model, for the languages of the chat. */
  const AWAY = {
    en: "The chat does not answer right now. We keep trying.",
    ar: "المحادثة لا تستجيب حاليًا. سنواصل المحاولة.",
    de: "Der Chat antwortet gerade nicht. Wir versuchen es weiter.",
    es: "El chat no responde ahora. Seguimos intentándolo.",
    fr: "Le chat ne répond pas pour le moment. Nous réessayons.",
    it: "La chat non risponde al momento. Continuiamo a provare.",
    ja: "チャットは現在応答していません。接続を試み続けます。",
    nl: "De chat reageert nu niet. We blijven het proberen.",
    pt: "O chat não responde agora. Continuamos tentando.",
    ru: "Чат сейчас не отвечает. Мы продолжаем подключаться.",
    tr: "Sohbet şu anda yanıt vermiyor. Denemeye devam ediyoruz.",
    zh: "聊天暂时没有响应，我们会继续尝试。",
  };
  const away = navigator.languages.map((it) => AWAY[it.slice(0, 2)]).find(Boolean) ?? AWAY.en;
  const label = tag.dataset.label ?? NAMES[navigator.language.slice(0, 2)] ?? "Chat";

  /** @type {(work: () => any) => any} A browser may refuse storage. */
  const attempt = (work) => {
    try {
      return work();
    } catch {
      return undefined;
    }
  };
  /** @type {{color: string, ink: string, openedAt: number} | undefined} Exists with a chat. */
  const kept = attempt(() => JSON.parse(localStorage[KEY]));
  let openedAt = kept?.openedAt ?? 0;
  let isOpen = Boolean(attempt(() => sessionStorage[KEY]));
  let isReady = false;
  let takesFocus = false;
  let retry = 0;
  let patience = 0;
  let shown = { color: tag.dataset.color ?? "#14609c", unread: 0, news: "", ...kept };

  const frame = Object.assign(document.createElement("iframe"), { title: label });
  const toggle = Object.assign(document.createElement("button"), { type: "button" });
  const badge = document.createElement("span");
  const note = Object.assign(document.createElement("div"), { role: "status", dir: "auto" });
  const [icon, shape] = ["svg", "path"]
    .map((it) => document.createElementNS("http://www.w3.org/2000/svg", it));
  icon.setAttribute("viewBox", "0 0 24 24");
  icon.style.cssText = `width: 26px; height: 26px; fill: none; stroke: currentColor;
    stroke-width: 2; stroke-linecap: round; stroke-linejoin: round`;
  icon.append(shape);
  toggle.append(icon, tag.dataset.label ?? "", badge);

  const draw = () => {
    const corner = `all: revert; position: fixed; inset-inline-end: 16px; z-index: 2147483647;
      border: 0; box-shadow: 0 4px 24px #0005;`;
    const isCovered = isOpen && isReady && PHONE.matches;
    const place = isCovered ? "inset: 0; width: 100%; height: 100%"
      : `bottom: 84px; width: min(400px, 100vw - 32px); height: min(640px, 100dvh - 100px);
        border-radius: 16px`;
    frame.style.cssText = `${corner} ${place}; background: Canvas;
      display: ${isOpen && isReady ? "block" : "none"}`;
    note.style.cssText = `${corner} bottom: 84px; max-width: min(300px, 100vw - 64px); padding: 16px;
      border-radius: 16px; background: #fff; color: #1b1d21; font: 16px/1.45 system-ui, sans-serif;
      display: ${isOpen && !isReady ? "block" : "none"}`;
    // On a phone, Back must close the chat, and not change the page behind it.
    if (isCovered && !history.state?.[KEY]) history.pushState({ ...history.state, [KEY]: true }, "");
    toggle.style.cssText = `${corner} bottom: 16px; display: ${isCovered ? "none" : "flex"};
      align-items: center; gap: 8px; height: 56px; padding: 0 ${tag.dataset.label ? 20 : 15}px;
      border-radius: 28px; font: 600 16px system-ui, sans-serif; cursor: pointer`;
    toggle.style.backgroundColor = shown.color;
    // Until the frame has named its ink, the browser chooses by the colour's lightness.
    toggle.style.color = "#fff";
    toggle.style.color = shown.ink ?? `lch(from ${shown.color} calc((49.5 - l) * infinity) 0 0)`;
    const unread = isOpen ? 0 : shown.unread;
    badge.textContent = unread > 9 ? "9+" : String(unread);
    badge.style.cssText = `all: revert; position: absolute; top: -4px; inset-inline-end: -4px;
      min-width: 22px; border-radius: 11px; box-shadow: 0 0 0 2px #fff;
      background: #d11a2a; color: #fff;
      font: 700 13px/22px system-ui, sans-serif; display: ${unread ? "block" : "none"}`;
    shape.setAttribute("d", isOpen ? SHAPES.open : SHAPES.closed);
    toggle.setAttribute("aria-label", unread ? `${label}, ${shown.news}: ${unread}` : label);
    toggle.setAttribute("aria-expanded", String(isOpen));
  };

  /** @type {(ms: number) => void} */
  const loadAfter = (ms) => {
    clearTimeout(retry);
    retry = setTimeout(() => isReady || load(), isOpen ? ms : RETRY_MS.closed);
  };

  const load = () => {
    // A frame that is added anew leaves the history alone.
    frame.remove();
    frame.src = address.href;
    toggle.after(frame);
    note.textContent ||= "…";
    patience ||= setTimeout(() => (note.textContent = away), RETRY_MS.open);
    loadAfter(RETRY_MS.silent);
  };

  const tellFrame = () => {
    if (takesFocus) frame.focus();
    frame.contentWindow?.postMessage({ isOpen, takesFocus }, address.origin);
    takesFocus = false;
  };

  /** @type {(wish: boolean) => void} */
  const setOpen = (wish) => {
    isOpen = takesFocus = wish;
    openedAt = Date.now();
    attempt(() => (isOpen ? sessionStorage.setItem(KEY, "open") : sessionStorage.removeItem(KEY)));
    draw();
    if (isReady) tellFrame();
    else if (isOpen) load();
    if (isOpen) return;
    toggle.focus();
    if (history.state?.[KEY]) history.back();
  };

  addEventListener("message", ({ source, origin, data }) => {
    if (source !== frame.contentWindow || origin !== address.origin) return;
    if (data.closes) return setOpen(false);
    const isFirst = !isReady;
    isReady = true;
    shown = data;
    const { color, ink } = shown;
    const text = JSON.stringify({ color, ink, openedAt });
    attempt(() => (data.hasChat ? localStorage.setItem(KEY, text) : localStorage.removeItem(KEY)));
    draw();
    if (isFirst) tellFrame();
  });
  toggle.addEventListener("click", () => setOpen(!isOpen));
  frame.addEventListener("load", () => loadAfter(RETRY_MS.open));
  addEventListener("popstate", () => isOpen && PHONE.matches && !history.state?.[KEY] && setOpen(false));
  PHONE.addEventListener("change", draw);

  const start = () => {
    draw();
    document.body.append(toggle, note);
    if (isOpen) openedAt = Date.now();
    if (isOpen || (kept && Date.now() < openedAt + LISTENS_MS)) load();
  };
  if (document.body) start();
  else addEventListener("DOMContentLoaded", start);
}
