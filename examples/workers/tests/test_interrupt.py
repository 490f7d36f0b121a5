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


def approve(order):
    return interrupt(f"Refund order {order}?")


def asks_first(order: int):
    if order > 5 and interrupt({"refund": order}) != "yes":
        return "declined"
    effects.append("refund")
    return "done"


async def asks_through_a_function(order: int):
    approve(order)
    effects.append("refund")
    return "done"


def calls_first(order: int):
    effects.append("refund")
    approve(order)


def assigns_first(order: int):
    effects[:0] = ["refund"]
    approve(order)


def extends_first(order: int):
    refunds = effects
    refunds += ["refund"]
    approve(order)


def acts_in_a_loop(order: int):
    while True:
        if effects:
            approve(order)
        effects.append("refund")


def acts_in_an_exception_handler(order: int):
    try:
        effects[order]
    except IndexError:
        effects.append("refund")
    approve(order)


def paused(store, function):
    """Runs the tool up to its pause. Returns a function that resumes it."""
    effects.clear()
    protected = store.client.idempotent("order.refund", key=lambda order: order)(function)
    graph = StateGraph(MessagesState).add_node("tools", ToolNode([tool("refund", description="Refunds.")(protected)]))
    agent, config = graph.add_edge(START, "tools").compile(InMemorySaver()), {"configurable": {"thread_id": "chat"}}
    call = AIMessage("", tool_calls=[{"name": "refund", "args": {"order": 7}, "id": "call-1"}])
    assert asyncio.run(agent.ainvoke({"messages": [call]}, config))["__interrupt__"]
    return lambda: asyncio.run(agent.ainvoke(Command(resume="yes"), config))["messages"][-1].content


@pytest.mark.parametrize("function", [asks_first, asks_through_a_function])
def test_a_tool_resumes_and_acts_once(store, function):
    resume = paused(store, function)
    assert (resume(), effects) == ("done", ["refund"])


@pytest.mark.parametrize(
    "function", [calls_first, assigns_first, extends_first, acts_in_a_loop, acts_in_an_exception_handler]
)
def test_a_tool_that_acted_before_its_pause_is_held_with_advice(store, function):
    resume = paused(store, function)
    pytest.raises(semel.Indeterminate, resume).match("call it first or outside the protected function")
    assert effects == ["refund"]
