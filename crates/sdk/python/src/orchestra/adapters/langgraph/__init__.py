"""A checkpointer and a store for LangGraph, in the cluster's agent memory."""

from ._saver import OrchestraSaver
from ._store import OrchestraStore

__all__ = ["OrchestraSaver", "OrchestraStore"]
