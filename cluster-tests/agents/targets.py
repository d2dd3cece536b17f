"""The targets of notifiers. Appends each request as a line of JSON to the file in the first argument.

A path with `busy` refuses its second request as Telegram does, and a path with `wrong` refuses all.
"""

import json
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

REQUESTS = Path(sys.argv[1])
busy = []


class Target(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"] or 0)).decode()
        if "busy" in self.path:
            busy.append(self.path)
        status = 404 if "wrong" in self.path else 429 if "busy" in self.path and len(busy) == 2 else 200
        request = {"path": self.path, "body": body, "status": status, "time": time.time()}
        with REQUESTS.open("a") as file:
            file.write(json.dumps({**request, "signature": self.headers["fleet-signature"]}) + "\n")
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps({"path": self.path, "parameters": {"retry_after": 5}}).encode())

    do_GET = do_POST


ThreadingHTTPServer(("0.0.0.0", 8088), Target).serve_forever()
