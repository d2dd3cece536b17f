"""Asks the node whether a guest has used up the share of the bot's budgets."""

import json
import os
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from urllib.parse import urlencode, urlsplit

# The call blocks the gateway, because nanobot's check of a sender cannot wait.
TIMEOUT_S: float = 1


def is_spent(tokens: Mapping[str, int]) -> bool:
    """Without an answer, the guest goes on, and the budget itself still holds."""
    if not tokens:
        return False
    query = urlencode({**tokens, "model": os.environ.get("FLEET_MODEL", "")})
    try:
        headers = {"Authorization": f"Bearer {os.environ['FLEET_KEY']}"}
        node = HTTPConnection(urlsplit(os.environ["FLEET_URL"]).netloc, timeout=TIMEOUT_S)
        with closing(node):
            node.request("GET", f"/budget/guest?{query}", headers=headers)
            return json.load(node.getresponse())["spent"] is True
    except (OSError, HTTPException, KeyError, ValueError):
        return False
