"""An MCP server that keeps a café's bookings in SQLite. It needs only Python's own library.

Three rules make a booking safe when machines die:
- The guest comes from the header Fleet-Guest, and never from the model's arguments.
- The header Idempotency-Key is unique in the table, so a repeated call books nothing.
- The answer waits until another node has the database.
"""

import json
import os
import sqlite3
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

Json = dict[str, Any]

DATABASE: Path = Path.home() / "bookings.sqlite"
SCHEMA: str = """CREATE TABLE IF NOT EXISTS bookings (
    id INTEGER PRIMARY KEY, key UNIQUE NOT NULL, guest NOT NULL, time NOT NULL, seats NOT NULL)"""
REQUEST_BYTES_MAX: int = 65_536
SEATS_MAX: int = 12
TOOLS: list[Json] = [
    {
        "name": "book",
        "description": "Book a table for the guest.",
        "inputSchema": {
            "type": "object",
            # With one fixed form, a repeated call has the same arguments, and so the same key.
            "properties": {
                "time": {"type": "string", "description": "YYYY-MM-DD HH:MM"},
                "seats": {"type": "integer"},
            },
            "required": ["time", "seats"],
        },
    },
    {
        "name": "my_bookings",
        "description": "List the guest's bookings.",
        "inputSchema": {"type": "object", "properties": {}},
        "annotations": {"readOnlyHint": True},
    },
]


def await_copy() -> None:
    with closing(HTTPConnection(urlsplit(os.environ["FLEET_URL"]).netloc)) as node:
        headers = {"Authorization": f"Bearer {os.environ['FLEET_KEY']}"}
        node.request("POST", "/home/sync", headers=headers)
        if node.getresponse().status != 200:
            raise ConnectionError("this node has lost its lease, and must confirm nothing")


def call(tool: str, arguments: Json, guest: str, key: str) -> str:
    if not guest:
        raise ValueError("Only a guest of a chat service has bookings.")
    with closing(sqlite3.connect(DATABASE, timeout=30, isolation_level=None)) as db:
        db.execute(SCHEMA)
        if tool == "book":
            if arguments.get("seats") not in range(1, SEATS_MAX + 1) or "time" not in arguments:
                raise ValueError(f"State a time, and 1 to {SEATS_MAX} seats.")
            row = (key, guest, str(arguments["time"]), arguments["seats"])
            db.execute("INSERT INTO bookings VALUES (NULL, ?, ?, ?, ?) ON CONFLICT DO NOTHING", row)
            await_copy()
        rows = db.execute("SELECT seats, time FROM bookings WHERE guest = ?", [guest]).fetchall()
    return "Booked: " + (", ".join(f"{seats} seats at {time}" for seats, time in rows) or "nothing")


class Handler(BaseHTTPRequestHandler):
    def result(self, method: str, params: Json) -> Json:
        if method == "initialize":
            about = {"capabilities": {"tools": {}}, "serverInfo": {"name": "cafe", "version": "1"}}
            return about | {"protocolVersion": "2025-06-18"}
        if method != "tools/call":
            return {"tools": TOOLS} if method == "tools/list" else {}
        caller = (self.headers["Fleet-Guest"], self.headers["Idempotency-Key"])
        try:
            text = call(params["name"], params.get("arguments", {}), *caller)
        except ValueError as error:
            return {"content": [{"type": "text", "text": str(error)}], "isError": True}
        return {"content": [{"type": "text", "text": text}]}

    def do_POST(self) -> None:
        length = min(int(self.headers["Content-Length"]), REQUEST_BYTES_MAX)
        request = json.loads(self.rfile.read(length))
        body = b""
        if "id" in request:
            result = self.result(request["method"], request.get("params", {}))
            body = json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": result}).encode()
        self.send_response(200 if body else 202)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT_BASE"])), Handler).serve_forever()
