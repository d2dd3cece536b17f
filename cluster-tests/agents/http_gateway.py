"""A gateway with a chat API over HTTP, which asks the model at the URL in its argument."""

import json
import os
import select
import sys
import uuid
from http.client import HTTPConnection, HTTPResponse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import SplitResult, urlsplit

MODEL: SplitResult = urlsplit(sys.argv[1])
SESSIONS: dict[uuid.UUID, list[object]] = {}


class Handler(BaseHTTPRequestHandler):
    def begin(self, kind: str) -> None:
        is_known: bool = self.headers["Authorization"] == os.environ["FLEET_TOKEN"]
        self.send_response(200 if is_known else 401)
        self.send_header("Content-Type", kind)
        self.end_headers()

    def do_GET(self) -> None:
        self.begin("application/json")
        self.wfile.write(b'{"bots": {"chat": {"error": "bad token 12:wrong"}, "sms": {}}}')

    def do_POST(self) -> None:
        history: list[object] = SESSIONS.setdefault(uuid.UUID(self.headers["X-Session"]), [])
        body: bytes = self.rfile.read(int(self.headers["Content-Length"]))
        history += json.loads(body)["messages"]
        self.begin("text/event-stream")
        if b"hang up" in body:
            print("mail is down:", body.decode(), flush=True)
            return
        call: HTTPConnection = HTTPConnection(MODEL.netloc)
        call.request(
            "POST",
            f"{MODEL.path}/chat/completions",
            json.dumps({"model": os.environ["FLEET_MODEL"], "stream": True, "messages": history}),
            {
                "Authorization": f"Bearer {os.environ['FLEET_KEY']}",
                "Content-Type": "application/json",
            },
        )
        # A caller that closes its connection cancels the turn.
        if call.sock in select.select([call.sock, self.connection], [], [])[0]:
            answer: HTTPResponse = call.getresponse()
            self.wfile.write((b"" if answer.status == 200 else b"data: ") + answer.read())
        call.close()


print("mail is up", flush=True)
ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT_BASE"])), Handler).serve_forever()
