"""Reads one message from standard input, and prints the model's reply."""

import os
import sys

from openai import OpenAI  # type: ignore[import-not-found, unused-ignore]


def reply(message: str) -> str:
    client = OpenAI(base_url=os.environ["FLEET_MODEL_URL"], api_key=os.environ["FLEET_KEY"])
    answer = client.chat.completions.create(
        model=os.environ["FLEET_MODEL"], messages=[{"role": "user", "content": message}]
    )
    return answer.choices[0].message.content or ""


if __name__ == "__main__":
    print(reply(sys.stdin.read()))
