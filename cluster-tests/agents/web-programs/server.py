"""A FastAPI service whose LangGraph counts its turns in SQLite."""

import os
import sqlite3
from typing import TypedDict

import uvicorn
from fastapi import FastAPI
from langgraph.checkpoint.sqlite import SqliteSaver
from langgraph.graph import START, StateGraph

VERSION = "first"


class Turns(TypedDict, total=False):
    count: int


builder = StateGraph(Turns)
builder.add_node("turn", lambda state: {"count": state.get("count", 0) + 1})
builder.add_edge(START, "turn")
graph = builder.compile(checkpointer=SqliteSaver(sqlite3.connect("turns.db", check_same_thread=False)))
app = FastAPI()


@app.get("/turn")
async def turn() -> dict[str, object]:
    return {"version": VERSION, **graph.invoke({}, {"configurable": {"thread_id": "only"}})}


uvicorn.run(app, port=int(os.environ["PORT_BASE"]), access_log=False)
