"""A LangGraph agent that refunds an order at most once, however often its tool is called."""

from collections.abc import Callable
from typing import Annotated, Any

import semel
from langchain_core.language_models import BaseChatModel
from langchain_core.tools import BaseTool, tool
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import interrupt
from pydantic import Field

#: Calls the provider with an order number, cents, a reason and the downstream key. Returns the refund's id.
SendRefund = Callable[[int, int, str, str], str]


def refund_tool(client: semel.Client, send: SendRefund) -> BaseTool:
    @tool
    def refund(order: int, cents: Annotated[int, Field(gt=0)], reason: str) -> str:
        """Refunds an order. Each order can be refunded once."""
        # Check here that the user may refund this order, so that the check also covers a replay.
        while True:
            try:
                done = client.run(
                    "order.refund",
                    f"order-{order}",  # Not the tool call's id, which is new when the model repeats itself.
                    lambda claim: send(order, cents, reason, claim.downstream_key),
                    request=cents,  # Without the reason, which the model words differently each time.
                    lease_s=5,
                    wait_s=30,
                )
                return f"{'Already refunded' if done.replayed else 'Refunded'}: {done.value}"
            except semel.Expired, semel.NotStored:
                return "Already refunded."
            except semel.Conflict:
                return "Refused: a refund of another amount was already requested for this order."
            except semel.Indeterminate:
                # A model that is shown an error may try another way. Pause until the key is resolved.
                interrupt(f"The refund of order {order} has an unknown outcome.")

    return refund


def build_agent(model: BaseChatModel, tools: list[BaseTool]) -> StateGraph[MessagesState]:
    """Compile it with a checkpointer, which `interrupt` needs."""
    with_tools = model.bind_tools(tools)

    def call_model(state: MessagesState) -> dict[str, Any]:
        return {"messages": [with_tools.invoke(state["messages"])]}

    graph = StateGraph(MessagesState)
    graph.add_node("model", call_model)
    graph.add_node("tools", ToolNode(tools))
    graph.add_edge(START, "model")
    graph.add_conditional_edges("model", tools_condition)
    graph.add_edge("tools", "model")
    return graph
