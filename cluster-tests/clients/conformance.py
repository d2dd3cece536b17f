"""Checks the API as JSON against its OpenAPI document, with Schemathesis.

    conformance.py CALLS_AS_JSON CASES SEED

Makes the calls of calls.yaml, so that real responses meet the schema. Then fills the cluster again,
and sends each method CASES generated requests, both alone and mixed into a valid request.
"""

import json
import os
import random
import re
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import hypothesis
import requests
import schemathesis
from schemathesis.specs.openapi import checks

CHECKS = [checks.status_code_conformance, checks.content_type_conformance, checks.response_schema_conformance]
CALLS = json.loads(Path(sys.argv[1]).read_text())
CASES = int(sys.argv[2])
SEED = int(sys.argv[3])
PROVIDER = os.environ["PROVIDER_URL"]
# The cluster acts on these fields. Generated values could name any folder, program or host, or wait for days.
PINNED = {"location": "", "command": ["cat"], "runtime": "command", "url": PROVIDER, "proxy": ""}
PINNED |= {"acmeDirectory": "", "issuer": ""}

session = requests.Session()
session.headers["Authorization"] = f"Bearer {os.environ['TOKEN']}"
document = session.get(f"{os.environ['API']}/openapi.json").json()
# The document leaves room for later fields. Today's responses must have only the described ones.
for described in document["components"]["schemas"].values():
    if "properties" in described:
        described["additionalProperties"] = False
schema = schemathesis.openapi.from_dict(document)
schema.validate()
operations = {path.rsplit("/", 1)[1]: schema[path]["POST"] for path in document["paths"]}
statuses: Counter[int] = Counter()
failures: list[str] = []
responses: dict[str, Any] = {}
valid: dict[str, dict[str, Any]] = {}


def camel(name: str) -> str:
    return re.sub("_([a-z])", lambda found: found[1].upper(), name)


def resolved(value: Any) -> Any:
    """Returns a request of calls.yaml with the names of JSON, and with the values of earlier responses."""
    if isinstance(value, dict):
        return {camel(key): resolved(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [resolved(inner) for inner in value]
    if isinstance(value, str) and value.startswith("$"):
        found: Any = responses
        for key in camel(value[1:]).split("."):
            found = found.get(key, {})
        return found
    return value


def pinned(value: Any) -> Any:
    if isinstance(value, list):
        return [pinned(inner) for inner in value]
    if not isinstance(value, dict):
        return value
    # A route or a notifier without an address may fall back to a public service.
    if "api" in value or "kind" in value:
        value = {**value, "url": PROVIDER}
    return {key: PINNED.get(key, pinned(inner)) for key, inner in value.items()}


def mixed(good: Any, generated: Any, dice: random.Random) -> Any:
    """Puts one generated value into a valid request, because few whole requests pass the first check."""
    if not (isinstance(good, dict) and isinstance(generated, dict) and generated):
        return generated
    key = dice.choice(sorted(generated))
    return {**good, key: mixed(good.get(key), generated[key], dice)}


def send(method: str, body: Any) -> Any:
    case = operations[method].Case(body=body, media_type="application/json")
    response = case.call(base_url=os.environ["API"], session=session, timeout=120)
    statuses[response.status_code] += 1
    case.validate_response(response, checks=CHECKS)
    answer = {} if (method, response.status_code) == ("ExportFleet", 200) else response.json()
    # A panic of the server would show as a broken call, with 503.
    if response.status_code >= 500 and answer["error"]["code"] not in ("WAIT_TIMED_OUT", "AGENT_AWAY"):
        failures.append(f"{method} {body}: {response.status_code} {answer}")
    return answer


def make_calls(rows: list[list[Any]]) -> list[str]:
    """Returns the unexpected results."""
    unexpected = []
    for method, request, *reason in (row for row in rows if row[0] in operations):
        valid[method] = resolved(request)
        answer = responses[method] = send(method, valid[method])
        if reason != ([answer["error"]["code"]] if "error" in answer else []):
            unexpected.append(f"{method}: {answer}")
    return unexpected


def fuzz(method: str) -> None:
    dice = random.Random(SEED)
    fields = document["components"]["schemas"][f"{method}Request"]["properties"]
    shortest = "1s" if method == "ApplyManifest" else "0.05s"
    short_wait = {"timeout": shortest} if "timeout" in fields else {}

    @hypothesis.seed(SEED)
    @hypothesis.settings(
        max_examples=CASES,
        phases=[hypothesis.Phase.generate],
        database=None,
        deadline=None,
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    @hypothesis.given(operations[method].as_strategy())
    def run(case: schemathesis.Case) -> None:
        generated = case.body if isinstance(case.body, dict) else {}
        for body in (generated, mixed(valid[method], generated, dice))[: 2 if generated else 1]:
            send(method, pinned(body) | short_wait)

    run()


failures += make_calls(CALLS["fill"] + CALLS["empty"])
if not failures:
    make_calls([row for row in CALLS["fill"] if "Backup" not in row[0]])
    for name in sorted(operations, key=list(valid).index):
        fuzz(name)
print(*failures, f"{len(operations)} methods, statuses {dict(sorted(statuses.items()))}", sep="\n")
sys.exit(1 if failures else 0)
