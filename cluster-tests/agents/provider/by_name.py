"""The name of the model says how the provider behaves: by_name.py FILE PORT.

Every good answer reports 60 new and 40 cached tokens of input, and 10 tokens of output. The
provider appends the path and the keys of each call to the file in the first argument. It refuses
each call below /picky, and the list of models to a key with the word "mistyped".
"""

import json
import sys
import time
from pathlib import Path
from string import ascii_lowercase

from wire import Handler, Reply, Server, Usage

CALLS = Path(sys.argv[1])


def hold(model, events):
    """Yields the first event, and the others once the test has made the file `go`."""
    yield events[0]
    while not CALLS.with_name("go").exists():
        time.sleep(0.2)
        if model == "ticking":
            yield events[0]
    yield from events[1:]


class Provider(Handler):
    def do_GET(self):
        if "mistyped" in self.headers.get("authorization", ""):
            self.whole(401, {"error": {"code": "invalid_api_key"}})
        else:
            super().do_GET()

    def do_POST(self):
        request = json.loads(self.read_body() or "{}")
        names = [name for name in ("authorization", "x-api-key", "x-goog-api-key") if self.headers[name]]
        keys = " ".join(f"{name}: {self.headers[name]}" for name in names)
        with CALLS.open("a") as calls:
            calls.write(f"{self.path} {keys}\n")
        model = request.get("model", "")
        memory = ", who remembers" if "swordfish" in json.dumps(request.get("messages")) else ""
        text = keys if model == "tells" else f"hello from {model}{memory}"
        request["stream_options"] = {"include_usage": True}
        reply = Reply([text], usage=Usage(100, 10, cached=40))
        if model == "tool":
            reply.tool, reply.arguments = "write_note", {"file": "a.txt", "text": "word " * 200}
        whole, events = self.encode(request, reply)
        if self.path.endswith("/embeddings"):
            # Texts with the same letters are near each other.
            counts = [[float(it.count(letter)) for letter in ascii_lowercase] for it in request["input"]]
            data = [{"object": "embedding", "index": at, "embedding": it} for at, it in enumerate(counts)]
            self.whole(200, {"object": "list", "model": model, "data": data, "usage": whole["usage"]})
        elif self.path.startswith("/picky/"):
            self.whole(400, {"error": {"message": "the request is invalid"}})
        elif model == "redirect":
            self.whole(307, {}, {"location": "/elsewhere"})
        elif model == "busy":
            self.whole(429, {"error": {"message": "slow down"}}, {"retry-after": "7"})
        elif model == "refuses":
            self.whole(401, {"error": {"message": f"{keys} is wrong, as is {keys[:-4]}..."}})
        elif model == f"not-for-{self.client_address[0]}":
            self.whole(403, {"error": {"code": "unsupported_country_region_territory"}})
        elif model == "unmetered":
            self.whole(200, {**whole, "usage": None})
        elif not self.wants_stream(request):
            self.whole(200, whole)
        elif model == "cut":
            self.stream(events[:1], ends=False)
        else:
            self.stream(hold(model, events) if model in ("slow", "ticking") else events)


Server(("0.0.0.0", int(sys.argv[2])), Provider).serve_forever()
