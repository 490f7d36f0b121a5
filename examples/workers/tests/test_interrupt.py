"""LangGraph's `interrupt()` inside a protected tool."""

import asyncio

import pytest
import semel
from langchain_core.messages import AIMessage
from langchain_core.tools import tool
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Command, interrupt

effects = []


def asks_first(order: int):
    interrupt(f"Refund order {order}?")
    effects.append("refund")
    return "done"


async def acts_first(order: int):
    effects.append("refund")
    interrupt(f"Refund order {order}?")


def paused(store, function, **options):
    """Runs the tool up to its pause. Returns a function that resumes it."""
    effects.clear()
    protected = store.client.idempotent("order.refund", key=lambda order: order, **options)(function)
    graph = StateGraph(MessagesState).add_node("tools", ToolNode([tool("refund", description="Refunds.")(protected)]))
    agent, config = graph.add_edge(START, "tools").compile(InMemorySaver()), {"configurable": {"thread_id": "chat"}}
    call = AIMessage("", tool_calls=[{"name": "refund", "args": {"order": 7}, "id": "call-1"}])
    assert asyncio.run(agent.ainvoke({"messages": [call]}, config))["__interrupt__"]
    return lambda: asyncio.run(agent.ainvoke(Command(resume="yes"), config))["messages"][-1].content


@pytest.mark.parametrize(("function", "expected"), [(asks_first, []), (acts_first, ["refund"])])
def test_a_paused_tool_is_held_with_advice(store, function, expected):
    resume = paused(store, function)
    pytest.raises(semel.Indeterminate, resume).match("call it outside the protected function")
    assert effects == expected


def test_a_tool_that_may_be_repeated_resumes(store):
    resume = paused(store, asks_first, on_failure="retry", wait_s=30)
    assert (resume(), effects) == ("done", ["refund"])
