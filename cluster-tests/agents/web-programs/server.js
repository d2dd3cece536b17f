// An Express service that counts its turns in SQLite.

import { DatabaseSync } from "node:sqlite";
import express from "express";
import pino from "pino";
import { z } from "zod";

const VERSION = "first";
const database = new DatabaseSync("turns.db");
database.exec("CREATE TABLE IF NOT EXISTS turns (at)");

express()
  .get("/turn", (_request, response) => {
    const { lastInsertRowid } = database.prepare("INSERT INTO turns VALUES (?)").run(Date.now());
    response.json({ version: VERSION, count: lastInsertRowid });
  })
  .listen(z.coerce.number().parse(process.env.PORT_BASE), "127.0.0.1", () => pino().info("listening"));
