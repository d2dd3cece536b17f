"""A web program that takes uploads, and acknowledges a write in the middle of a stream."""

import os
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Handler(BaseHTTPRequestHandler):
    """Has no log, because a write in HOME would need a copy."""

    def log_message(self, *_: object) -> None:
        pass

    def begin(self, text: str) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self) -> None:
        self.begin(f"version {os.environ.get('VERSION', '1')}\n")

    def do_PUT(self) -> None:
        self.begin(f"{len(self.rfile.read(int(self.headers['Content-Length'])))} bytes\n")

    def do_POST(self) -> None:
        self.begin("begun\n")
        while not Path("go").exists():
            time.sleep(0.05)
        self.wfile.write(b"saved\n")


time.sleep(int(os.environ.get("START_SECONDS", "0")))
ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT_BASE"])), Handler).serve_forever()
