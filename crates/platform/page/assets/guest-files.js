// Shows the photos, voice notes and files of guests.
//
// A guest chooses the type of a file. So only types without scripts keep theirs, and all other files are downloads.
import { button, element, refill } from "./dom.js";
import { outcomeLine, report } from "./forms.js";
import { call } from "./server.js";

const PHOTO = /^image\/(png|jpeg|webp|gif)$/;
const RECORDING = /^audio\/(ogg|mpeg|mp4|wav|x-wav)$/;
// The browser holds the whole file.
const FILE_BYTES_MAX = 100e6;
// Gateways name each file in the text, too.
const MARKS = /\[\w+: \/[^\]\n]*\]|^\[\w+\/[^\]\n]*\]|<media:\w+>|\[image\]/g;

/** @type {Promise<unknown>} One file loads at a time, because a bot takes few calls at once. */
let loading = Promise.resolve();

/** @type {(text: string) => string} */
export const withoutFileNames = (text) => text.replace(MARKS, "").trim();

/** @type {(name: string, file: string, type: string) => Promise<string>} */
async function fetchFile(name, file, type) {
  const parts = [];
  for (let offset = 0; offset < FILE_BYTES_MAX;) {
    const { data, sizeBytes } = await call("ConversationService/GetConversationFile", { name, file, offset });
    const part = Uint8Array.from(atob(data), (it) => it.charCodeAt(0));
    parts.push(part);
    offset += part.length;
    if (data && offset < Number(sizeBytes)) continue;
    const url = URL.createObjectURL(new Blob(parts, { type }));
    addEventListener("hashchange", () => URL.revokeObjectURL(url), { once: true });
    return url;
  }
  throw new RangeError("The file is too large for a browser.");
}

/** @type {(name: string, file: Api.ConversationFile) => HTMLElement} */
export function guestFile(name, { id, mediaType }) {
  const [type] = mediaType.split(";");
  const outcome = outcomeLine();
  const place = element("div.file");
  /** @type {(as: string, use: (url: string) => void) => Promise<unknown>} */
  const load = (as, use) => (loading = loading.then(() => report(outcome, () => fetchFile(name, id, as).then(use))));
  if (PHOTO.test(type)) {
    const show = () => load(type, (src) => refill(place, element("img", { src, alt: "A photo from the guest" })));
    refill(place, element("div.photo", button("Show the photo", show)), outcome);
    new IntersectionObserver(([{ isIntersecting }], observer) => {
      if (!isIntersecting) return;
      observer.disconnect();
      void show();
    }).observe(place);
  } else if (RECORDING.test(type)) {
    const play = () => load(type, (src) => refill(place, element("audio", { src, controls: "", autoplay: "" })));
    refill(place, button("Play the voice note", play), outcome);
  } else {
    const download = id.replace(/.*\//, "");
    const save = () => load("application/octet-stream", (href) => element("a", { href, download }).click());
    refill(place, button("Save the file", save), outcome);
  }
  return place;
}
