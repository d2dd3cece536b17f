"""An agent that holds memory, answers webhooks, and notes the time twenty times a second.

Its first argument is the memory to hold, in MiB. The file `tmp/beat` in its HOME has the time.
"""

import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

HELD = [os.urandom(1 << 20) for _ in range(int(sys.argv[1]))]


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        """Reads all held memory, and answers with the length of the body."""
        body = self.rfile.read(int(self.headers["content-length"]))
        for piece in HELD:
            piece.count(0)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"got {len(body)}".encode())

    def log_message(self, *_):
        pass


server = ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT_BASE"])), Handler)
threading.Thread(target=server.serve_forever).start()
while True:
    Path("tmp/beat").write_text(str(time.time()))
    time.sleep(0.05)
