// Makes the files that guests send.
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";

/**
 * @typedef {object} Wish the key `file` of a step
 * @property {"photo" | "voice" | "video" | "pdf" | "text" | "archive"} kind
 * @property {string} [name]
 * @property {string} [text] the words in the file
 * @property {BufferEncoding} [encoding]
 * @property {string} [caption]
 * @property {boolean} [expired] true if the service no longer has the file
 *
 * @typedef {Wish & {name: string, type: string, data: Buffer}} File
 */

const PHOTO = Buffer.from(
  "iVBORw0KGgoAAAANSUhEUgAAAEAAAABACAIAAAAlC+aJAAAAb0lEQVR4nO3PAQkAAAyEwO9feoshgnABdLep8QUNyP" +
  "EFDcjxBQ3I8QUNyPEFDcjxBQ3I8QUNyPEFDcjxBQ3I8QUNyPEFDcjxBQ3I8QUNyPEFDcjxBQ3I8QUNyPEFDcjxBQ3I" +
  "8QUNyPEFDcjxBQ3IPanc8OLDQitxAAAAAElFTkSuQmCC", "base64");
const SPEAK = 'espeak-ng -s 130 --stdout "$0" | opusenc --quiet - -';

/** @type {() => Buffer} Each scene has its own photo, so that a search finds no earlier one. */
export const newPhoto = () => Buffer.concat([PHOTO, randomBytes(8)]);
/** @type {(head: string) => Buffer} Gateways skip a recording of a few bytes. */
const padded = (head) => Buffer.from(head.padEnd(4096, "\0"), "latin1");

/** @type {(text: string) => Buffer} */
function pdf(text) {
  const drawing = `BT /F 12 Tf 20 50 Td (${text}) Tj ET`;
  const objects = [
    "<</Type/Catalog/Pages 2 0 R>>",
    "<</Type/Pages/Kids[3 0 R]/Count 1>>",
    "<</Type/Page/Parent 2 0 R/MediaBox[0 0 400 99]/Contents 4 0 R/Resources<</Font<</F 5 0 R>>>>>>",
    `<</Length ${drawing.length}>>\nstream\n${drawing}\nendstream`,
    "<</Type/Font/Subtype/Type1/BaseFont/Helvetica>>",
  ];
  let file = "%PDF-1.4\n";
  let table = "xref\n0 6\n0000000000 65535 f \n";
  for (const [index, object] of objects.entries()) {
    table += `${String(file.length).padStart(10, "0")} 00000 n \n`;
    file += `${index + 1} 0 obj\n${object}\nendobj\n`;
  }
  const end = `trailer\n<</Size 6/Root 1 0 R>>\nstartxref\n${file.length}\n%%EOF\n`;
  return Buffer.from(file + table + end);
}

/** @type {Record<Wish["kind"], [string, string, (wish: Wish, photo: Buffer) => Buffer]>} */
const KINDS = {
  photo: ["photo.png", "image/png", (_, photo) => photo],
  voice: ["voice.oga", "audio/ogg", ({ text }) =>
    text ? execFileSync("sh", ["-c", SPEAK, text]) : padded(`${"OggS".padEnd(28, "\0")}OpusHead`)],
  video: ["video.mp4", "video/mp4", () => padded("\0\0\0\x18ftypmp42")],
  pdf: ["order.pdf", "application/pdf", ({ text }) => pdf(text)],
  text: ["order.txt", "text/plain", ({ text, encoding }) => Buffer.from(text, encoding)],
  archive: ["plans.zip", "application/zip", () => padded("PK\x03\x04")],
};

/** @type {(wish: Wish, photo: Buffer) => File} */
export function makeFile(wish, photo) {
  const [name, type, make] = KINDS[wish.kind];
  return { name, ...wish, type, data: make(wish, photo) };
}
