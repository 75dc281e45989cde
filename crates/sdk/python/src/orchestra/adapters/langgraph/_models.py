"""Calls of LangChain's models that are no parts of their own. They count with the node or the tool that makes them."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage
from langchain_core.outputs import LLMResult
from langchain_core.tracers.context import register_configure_hook
from langgraph.constants import TAG_NOSTREAM

from ...options import Usage
from .. import _calls


class Meter(BaseCallbackHandler):
    """Reports usage to the part that it is in, and in `run_graph` passes text on to the session's stream."""

    run_inline = raise_error = True

    def __init__(self) -> None:
        self._streamed: set[UUID] = set()

    def on_llm_new_token(self, token: Any, *, run_id: UUID, chunk: Any = None, tags: Any = None, **_: Any) -> None:
        text = chunk.text if chunk is not None else str(token)
        if text and _is_heard(tags) and (task := _calls.recording_task()) is not None:
            self._streamed.add(run_id)
            task.output(text)

    def on_llm_end(self, response: LLMResult, *, run_id: UUID, tags: Any = None, **_: Any) -> None:
        if (task := _calls.recording_task()) is None:
            return
        # Further choices repeat the usage of the call.
        for first in (choices[0] for choices in response.generations if choices):
            if isinstance(message := getattr(first, "message", None), AIMessage):
                task.report_usage(_calls.priced(usage_of(message)))
            if first.text and _is_heard(tags):
                task.output("\n" if run_id in self._streamed else f"{first.text}\n")


def _is_heard(tags: list[str] | None) -> bool:
    return streams.get() and TAG_NOSTREAM not in (tags or ())


class _Listener(BaseCallbackHandler):
    """A model streams if one of its handlers has these two methods."""

    run_inline = True

    def tap_output_aiter(self, run_id: UUID, output: Any) -> Any:
        return output

    def tap_output_iter(self, run_id: UUID, output: Any) -> Any:
        return output


# Whether the caller is in `run_graph`.
streams: ContextVar[bool] = ContextVar("orchestra_streams", default=False)
# LangChain adds this handler to the calls of models while it is set.
meter: ContextVar[Meter | None] = ContextVar("orchestra_meter", default=None)
register_configure_hook(meter, inheritable=False)


def usage_of(message: AIMessage) -> Usage:
    used: Any = message.usage_metadata or {}
    sent, about = used.get("input_token_details", {}), message.response_metadata
    return Usage(
        provider=about.get("model_provider") or "",
        model=about.get("model_name") or about.get("model") or "",
        input_tokens=used.get("input_tokens", 0),
        output_tokens=used.get("output_tokens", 0),
        cached_tokens=sent.get("cache_read") or 0,
        cache_written_tokens=sent.get("cache_creation") or 0,
        reasoning_tokens=used.get("output_token_details", {}).get("reasoning") or 0,
        # LangChain drops the id of a stream, so the cluster's endpoint repeats it as its fingerprint.
        response_id=str(about.get("id") or about.get("system_fingerprint") or ""),
    )


def _with_usage(model: BaseChatModel) -> BaseChatModel:
    """At another address than OpenAI's, `ChatOpenAI` by default does not ask for the usage of a stream."""
    is_undecided = (streams.get() or meter.get() is not None) and getattr(model, "stream_usage", False) is None
    return model.model_copy(update={"stream_usage": True}) if is_undecided else model


def _generating(generate: Callable[..., Any]) -> Callable[..., Any]:
    def call(model: BaseChatModel, messages: Any, stop: Any = None, run_manager: Any = None, **options: Any) -> Any:
        model = _with_usage(model)
        if streams.get() and run_manager and getattr(model, "stream_usage", True):
            run_manager.handlers = [*run_manager.handlers, _Listener()]
        return generate(model, messages, stop=stop, run_manager=run_manager, **options)

    return call


def _streaming(stream: Callable[..., Any]) -> Callable[..., Any]:
    return lambda model, *args, **options: stream(_with_usage(model), *args, **options)


for _name in ("_generate_with_cache", "_agenerate_with_cache"):
    _calls.wrap(BaseChatModel, _name, _generating)
for _name in ("stream", "astream"):
    _calls.wrap(BaseChatModel, _name, _streaming)
