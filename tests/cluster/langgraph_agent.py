"""An agent that adds each input line to its conversation, and prints the whole conversation."""

import operator
import sys
from typing import Annotated, TypedDict

from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph


class State(TypedDict):
    messages: Annotated[list, operator.add]


with RedisSaver.from_conn_string(sys.argv[1]) as saver:
    saver.setup()
    graph = StateGraph(State)
    graph.add_node("answer", lambda state: {"messages": [state["messages"][-1].upper()]})
    graph.add_edge(START, "answer")
    agent = graph.compile(checkpointer=saver)
    thread = {"configurable": {"thread_id": "ada"}}
    for line in sys.stdin:
        state = agent.invoke({"messages": [line.strip()]}, thread, durability="sync")
        # The history comes from a search.
        history = list(agent.get_state_history(thread))
        assert history[0].values == state, history
        print("".join(state["messages"]), len(history), flush=True)
