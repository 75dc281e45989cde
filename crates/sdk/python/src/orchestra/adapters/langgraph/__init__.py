"""Graphs of LangGraph in handlers, and a checkpointer and a store for them in the cluster's agent memory."""

from ._runs import run_graph
from ._saver import OrchestraSaver
from ._store import OrchestraStore

__all__ = ["OrchestraSaver", "OrchestraStore", "run_graph"]
