"""Prints the median time to the first event of a stream, in microseconds, for each address.

The calls to the addresses take turns, so that all of them meet the same load of the machine.
"""

import http.client
import json
import os
import statistics
import sys
import time
from urllib.parse import urlsplit

BODY = json.dumps({"model": "m", "stream": True, "messages": [{"role": "user", "content": "x" * 4000}]})
ways = []
for url, key in zip(sys.argv[1::2], sys.argv[2::2]):
    parts = urlsplit(os.path.expandvars(url))
    headers = {"authorization": f"Bearer {os.path.expandvars(key)}", "content-type": "application/json"}
    ways.append((http.client.HTTPConnection(parts.netloc), f"{parts.path}/chat/completions", headers, []))
for _ in range(300):
    for connection, path, headers, times in ways:
        start = time.perf_counter()
        connection.request("POST", path, BODY.encode(), headers)
        answer = connection.getresponse()
        first = answer.readline()
        times.append(time.perf_counter() - start)
        assert b"hello from" in first + answer.read(), first
print(*(round(statistics.median(times) * 1e6) for *_, times in ways))
