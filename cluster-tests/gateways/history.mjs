// Runs the command of the table `history` as a node does, and searches a HOME for erased words.
import { execFile } from "node:child_process";
import fs from "node:fs";
import { promisify } from "node:util";
import zlib from "node:zlib";

const ZSTD_MAGIC = Buffer.from("28b52ffd", "hex");
const RESPONSE_BYTES_MAX = 3 * 2 ** 20;

/** @type {(tuning: string, env: Record<string, string>, request: object) => Promise<any>} */
export async function askHistory(tuning, env, request) {
  const options = { env, cwd: env.HOME, maxBuffer: RESPONSE_BYTES_MAX };
  const run = promisify(execFile)(process.execPath, [`${tuning}/conversations.cjs`], options);
  run.child.stdin.end(JSON.stringify(request));
  return JSON.parse((await run).stdout);
}

/** @type {(data: Buffer) => Generator<Buffer>} Yields a file, and all that is encoded in it. */
function* decode(data) {
  yield data;
  for (const [, text] of data.toString("latin1").matchAll(/"\$bytes":"([^"]*)/g)) {
    yield Buffer.from(text, "base64");
  }
  for (let at = data.indexOf(ZSTD_MAGIC); at >= 0; at = data.indexOf(ZSTD_MAGIC, at + 1)) {
    try {
      yield zlib.zstdDecompressSync(data.subarray(at));
    } catch {
      // The frame continues on another page of a database.
    }
  }
}

/** @type {(home: string, words: (string | Buffer)[]) => string[]} Lists the files with a word. */
export function search(home, words) {
  return fs.readdirSync(home, { recursive: true }).filter((name) => {
    if (name.startsWith(".openclaw/cache")) return false;
    try {
      const data = fs.readFileSync(`${home}/${name}`);
      return [...decode(data)].some((part) => words.some((word) => part.includes(word)));
    } catch (error) {
      if (["EISDIR", "ENOENT", "ENXIO"].includes(error.code)) return false;
      throw error;
    }
  });
}
