"""Calls llama.cpp through routes, and prints the prompt and output tokens of each call as JSON."""

import json
import os

import anthropic
import openai

BASE = os.environ["FLEET_URL"] + "/models/"
ASK = {"messages": [{"role": "user", "content": "Where is my parcel?"}], "max_tokens": 20}
gpt = openai.OpenAI(base_url=BASE + "openai", api_key=os.environ["FLEET_KEY"])
claude = anthropic.Anthropic(base_url=BASE + "anthropic", api_key=os.environ["FLEET_KEY"])
chat = gpt.chat.completions.create
told = {}

usage = chat(model="plain", **ASK).usage
told["plain"] = told["unasked"] = [usage.prompt_tokens, usage.completion_tokens]
assert not any(it.usage for it in chat(model="unasked", stream=True, **ASK))
*_, last = chat(model="asked", stream=True, stream_options={"include_usage": True}, **ASK)
told["asked"] = [last.usage.prompt_tokens, last.usage.completion_tokens]
*_, last = gpt.responses.create(model="responses", input="Hi", max_output_tokens=20, stream=True)
told["responses"] = [last.response.usage.input_tokens, last.response.usage.output_tokens]
with claude.messages.stream(model="messages", **ASK) as stream:
    usage = stream.get_final_message().usage
told["messages"] = [usage.input_tokens + (usage.cache_read_input_tokens or 0), usage.output_tokens]
print(json.dumps(told))
