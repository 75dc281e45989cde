"""Keeps what happens inside a part out of the streams that a handler reads, since a replay would lack it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Any

from langchain_core.callbacks import AsyncCallbackManager, BaseCallbackHandler, manager
from langchain_core.messages import AIMessage, AIMessageChunk, BaseMessage
from langchain_core.outputs import ChatGeneration, ChatGenerationChunk, LLMResult
from langchain_core.tracers.event_stream import _AstreamEventsCallbackHandler
from langchain_core.tracers.log_stream import LogStreamCallbackHandler
from langgraph.config import get_config
from langgraph.pregel._messages import StreamMessagesHandler

from . import _calls

_EVENTS = (_AstreamEventsCallbackHandler, LogStreamCallbackHandler)
# Not whole classes, since a tool may read a stream of its own.
_muted: ContextVar[tuple[BaseCallbackHandler, ...]] = ContextVar("orchestra_muted", default=())


class Readers:
    """The callbacks behind `astream` and `astream_events` of the current node. Live ones are left alone."""

    def __init__(self, is_live: bool) -> None:
        self._node: Any = get_config().get("callbacks")
        handlers = () if is_live else getattr(self._node, "handlers", ())
        self._all = [one for one in handlers if isinstance(one, (StreamMessagesHandler, *_EVENTS))]

    def muted(self) -> AbstractContextManager[Any]:
        """They stay attached, because they are what makes a model stream."""
        return _calls.setting(_muted, (*_muted.get(), *self._all))

    def events(self) -> AsyncCallbackManager | None:
        """For the events of a saved call. `stream_mode="messages"` needs none: it gets the output of the node."""
        handlers: list[BaseCallbackHandler] = [one for one in self._all if isinstance(one, _EVENTS)]
        if not handlers:
            return None
        tags, metadata = self._node.inheritable_tags, self._node.inheritable_metadata
        return AsyncCallbackManager(handlers, parent_run_id=self._node.parent_run_id, tags=tags, metadata=metadata)

    async def tell_answer(self, model: str, prompt: list[BaseMessage], result: list[BaseMessage]) -> None:
        message = next((one for one in result if isinstance(one, AIMessage)), None)
        if message is None or (events := self.events()) is None:
            return
        (run,) = await events.on_chat_model_start({}, [prompt], name=model)
        chunk = AIMessageChunk(**message.model_dump(exclude={"type"}), chunk_position="last")
        await run.on_llm_new_token(str(message.text), chunk=ChatGenerationChunk(message=chunk))
        await run.on_llm_end(LLMResult(generations=[[ChatGeneration(message=message)]]))


def _filtering(handle: Callable[..., Any]) -> Callable[..., Any]:
    def call(handlers: list[BaseCallbackHandler], event_name: str, *args: Any, **options: Any) -> Any:
        # A tool sends custom events on purpose, like what it writes to a `stream_writer`.
        if (muted := _muted.get()) and event_name != "on_custom_event":
            handlers = [one for one in handlers if one not in muted]
        return handle(handlers, event_name, *args, **options)

    return call


for _name in ("handle_event", "ahandle_event"):
    _calls.wrap(manager, _name, _filtering)
