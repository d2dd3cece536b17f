"""Calls the agents of in_process/chat_clients.rs with the libraries of OpenAI and LangChain."""

from unittest import TestCase

import openai
from langchain_openai import ChatOpenAI
from pydantic import BaseModel

AGENT = "shop/web-1"
JSON_AGENT = "shop/web-2"
TOLD = "[tool 1: read began]\n[tool 1: read failed]\n"
# The library then checks each answer against its schema.
client = openai.OpenAI(_strict_response_validation=True)


class Count(BaseModel):
    """A number."""

    n: int


def said(text):
    return [{"role": "user", "content": text}]


def chats():
    chat = client.chat.completions
    assert "shop/web-*" in [model.id for model in client.models.list()]
    assert client.models.retrieve("shop/web-*").id == "shop/web-*"
    whole = chat.create(model=AGENT, messages=said("a b"))
    with chat.stream(model=AGENT, messages=said("a b"), stream_options={"include_usage": True}) as stream:
        streamed = stream.get_final_completion()
    for reply in (whole, streamed):
        assert reply.choices[0].message.content == "A B", reply
        assert (reply.usage.prompt_tokens, reply.usage.total_tokens) == (12, 15), reply
    parsed = chat.parse(model=JSON_AGENT, messages=said("count"), response_format=Count)
    assert parsed.choices[0].message.parsed.n == 7


def responses():
    first = client.responses.create(model=AGENT, input="a b")
    with client.responses.stream(model="shop/web-*", input="a b", previous_response_id=first.id) as stream:
        assert "".join(it.delta for it in stream if it.type == "response.output_text.delta") == "A B"
        second = stream.get_final_response()
    for reply in (first, second):
        assert (reply.model, reply.output_text, reply.usage.total_tokens) == (AGENT, "A B", 15), reply
    assert client.responses.parse(model=JSON_AGENT, input="count", text_format=Count).output_parsed.n == 7
    failing = client.responses.create(model=AGENT, input="hi", text={"format": {"type": "json_object"}}, stream=True)
    with TestCase().assertRaisesRegex(openai.APIError, "asks for JSON"):
        list(failing)


def events():
    watching = client.with_options(default_headers={"Fleet-Events": "true"})
    chat = watching.chat.completions
    with chat.stream(model=AGENT, messages=said("a b")) as stream:
        streamed = stream.get_final_completion()
    for reply in (chat.create(model=AGENT, messages=said("a b")), streamed):
        message = reply.choices[0].message
        assert (message.content, message.reasoning_content, message.tool_calls) == ("A B", TOLD, None), reply
    with watching.responses.stream(model=AGENT, input="a b") as stream:
        told = [it.delta for it in stream if it.type == "response.reasoning_summary_text.delta"]
        first = stream.get_final_response()
    assert "".join(told) == TOLD, told
    second = watching.responses.create(model=AGENT, input="a b", previous_response_id=first.id)
    for reply in (first, second):
        assert (reply.output[0].summary[0].text, reply.output_text) == (TOLD, "A B"), reply
    for settings in ({}, {"use_responses_api": True}):
        model = ChatOpenAI(model=AGENT, default_headers={"Fleet-Events": "true"}, **settings)
        assert "".join(it.text for it in model.stream("a b")) == "A B"


def repeat_after_timeout():
    def let_agent_finish(request):
        if request.headers["x-stainless-retry-count"] == "1":
            client.chat.completions.create(model="bank/clerk", messages=said("go"))

    hooked = openai.DefaultHttpxClient(event_hooks={"request": [let_agent_finish]})
    hasty = openai.OpenAI(timeout=1, max_retries=8, http_client=hooked)
    assert hasty.chat.completions.create(model="bank/clerk", messages=said("mail")).choices[0].message.content == "sent"


def langchain(**settings):
    model = ChatOpenAI(model=AGENT, **settings)
    first = model.bind_tools([Count]).invoke("a b")
    assert (first.text, first.usage_metadata["total_tokens"]) == ("A B", 15), first
    chunks = list(model.stream([*said("a b"), first, *said("c d")]))
    second = sum(chunks[1:], chunks[0])
    assert second.text.endswith("C D"), second
    assert second.usage_metadata["total_tokens"] == 15, second
    image = {"type": "image", "base64": "AAAA", "mime_type": "image/png"}
    document = {"type": "file", "base64": "AAAAAAAA", "mime_type": "application/pdf", "filename": "a.pdf"}
    seen = model.invoke(said([image, document])).text
    assert seen.endswith("IMAGE.PNG: 3 BYTES\nA.PDF: 6 BYTES"), seen
    assert ChatOpenAI(model=JSON_AGENT, **settings).with_structured_output(Count).invoke("count").n == 7


chats()
responses()
events()
repeat_after_timeout()
langchain()
langchain(use_responses_api=True)
langchain(use_previous_response_id=True)
