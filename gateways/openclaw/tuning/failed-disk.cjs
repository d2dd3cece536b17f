// Ends a gateway whose disk takes no writes, before the gateway acts on a write that has failed.
//
// OpenClaw would confirm WhatsApp's messages without storing them, fail its turns, and hang in its
// stop. After an abrupt end, the next process resumes all turns. The host starts that process once
// the disk has room, or the cluster moves the agent.
"use strict";
const fs = require("node:fs");
const { threadId } = require("node:worker_threads");

const PROBE_BYTES = 256 << 10;
const DISK_ERRORS = ["ENOSPC", "EDQUOT", "EFBIG", "EROFS", "EIO"];
// SQLITE_READONLY, SQLITE_IOERR, SQLITE_FULL and SQLITE_CANTOPEN.
const SQLITE_DISK_ERRORS = [8, 10, 13, 14];

/**
 * Tries a write first, because a disk that refuses a large write may still serve all turns.
 * @type {(home?: string) => void}
 */
function endIfDiskFails(home = process.env.HOME) {
  const probe = `${home}/.disk-probe-${threadId}`;
  try {
    try {
      fs.writeFileSync(probe, Buffer.alloc(PROBE_BYTES, 1));
    } finally {
      fs.rmSync(probe, { force: true });
    }
  } catch (error) {
    if (!DISK_ERRORS.includes(error.code)) return;
    try {
      fs.writeSync(2, `the gateway ends, because its disk takes no writes: ${error.message}\n`);
    } finally {
      process.kill(process.pid, "SIGKILL");
    }
  }
}

/** @type {(home: string) => void} Covers the databases of the calling thread. */
function watchDatabases(home) {
  const { DatabaseSync, StatementSync } = require("node:sqlite");
  const watched = [[DatabaseSync, "exec"], ...["run", "get", "all"].map((it) => [StatementSync, it])];
  for (const [{ prototype }, name] of watched) {
    const original = prototype[name];
    prototype[name] = function (...call) {
      try {
        return original.apply(this, call);
      } catch (error) {
        // The higher bits name the failed operation.
        if (SQLITE_DISK_ERRORS.includes(error?.errcode & 0xff)) endIfDiskFails(home);
        throw error;
      }
    };
  }
}

module.exports = { endIfDiskFails, watchDatabases };
