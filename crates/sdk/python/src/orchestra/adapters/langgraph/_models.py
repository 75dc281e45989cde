"""Calls of LangChain's models that are no parts of their own. They count with the node or the tool that makes them."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.outputs import LLMResult
from langchain_core.tracers.context import register_configure_hook
from langgraph.constants import TAG_NOSTREAM
from langgraph.errors import GraphBubbleUp

from ...options import Usage
from ...transcript import Answer, ToolLabel, Transcript
from .. import _calls

# The nodes of the hooks of a middleware have these names, and their ids follow.
_HOOK = re.compile(r"\.(before|after)_(agent|model):")


class Meter(BaseCallbackHandler):
    """Reports usage and answers to the part that it is in. In `run_graph`, they go to the session's stream."""

    run_inline = raise_error = True

    def __init__(self) -> None:
        self._answers: dict[UUID, tuple[Transcript, Answer]] = {}
        self._tools: dict[UUID, tuple[Transcript, ToolLabel]] = {}

    def on_llm_start(self, *_: Any, run_id: UUID, tags: Any = None, metadata: Any = None, **__: Any) -> None:
        if (said := _transcript()) is not None:
            agent = (metadata or {}).get("lc_agent_name") or (metadata or {}).get("langgraph_node") or "agent"
            self._answers[run_id] = said, said.begin(agent, is_hidden=not _is_heard(tags, metadata))

    def on_chat_model_start(self, *_: Any, **options: Any) -> None:
        self.on_llm_start(**options)

    def on_llm_new_token(self, token: Any, *, run_id: UUID, chunk: Any = None, **_: Any) -> None:
        if run_id in self._answers:
            self._answers[run_id][1].write(chunk.text if chunk is not None else str(token))

    def on_llm_error(self, error: BaseException, *, run_id: UUID, **_: Any) -> None:
        if run_id in self._answers:
            self._answers.pop(run_id)[1].discard()

    def on_llm_end(self, response: LLMResult, *, run_id: UUID, **_: Any) -> None:
        if (task := _calls.recording_task()) is None:
            return
        # Further choices repeat the usage of the call.
        for first in (choices[0] for choices in response.generations if choices):
            if isinstance(message := getattr(first, "message", None), AIMessage):
                task.report_usage(_calls.priced(usage_of(message)))
            if run_id in self._answers:
                said, answer = self._answers.pop(run_id)
                said.finish(answer, first.text)
                for call in getattr(message, "tool_calls", ()):
                    label = ToolLabel(call["name"], call["id"] or "", answer.agent)
                    said.add_call(label, _calls.shown(call["args"]), answer)

    def on_tool_start(self, serialized: Any, *_: Any, run_id: UUID, **options: Any) -> None:
        said, id = _transcript(), options.get("tool_call_id")
        # A tool that is a part tells its own result.
        if said and said.tool is None and id and _is_heard(options.get("tags"), options.get("metadata")):
            self._tools[run_id] = said, ToolLabel(serialized["name"], id)

    def on_tool_end(self, output: Any, *, run_id: UUID, **_: Any) -> None:
        if run_id in self._tools:
            said, label = self._tools.pop(run_id)
            result, failed = tool_result(output)
            said.add_result(label, _calls.shown(result), failed)

    def on_tool_error(self, error: BaseException, *, run_id: UUID, **_: Any) -> None:
        if run_id in self._tools and not isinstance(error, GraphBubbleUp):
            said, label = self._tools.pop(run_id)
            said.add_result(label, str(error), failed=True)


def tool_result(output: Any) -> tuple[Any, bool]:
    """What the model reads of a tool's message or command, and whether that is an error."""
    update = getattr(output, "update", None)
    messages = update.get("messages") if isinstance(update, dict) else output
    listed = messages if isinstance(messages, list) else [messages]
    message = next((one for one in reversed(listed) if isinstance(one, ToolMessage)), None)
    return (message.content, message.status == "error") if message else ("", False)


def is_in_hook(metadata: Any) -> bool:
    """Whether a middleware, such as a guardrail, makes this call. It then does not speak to the user."""
    return bool(_HOOK.search((metadata or {}).get("langgraph_checkpoint_ns", "")))


def _is_heard(tags: list[str] | None, metadata: Any) -> bool:
    return streams.get() and TAG_NOSTREAM not in (tags or ()) and not is_in_hook(metadata)


def _transcript() -> Transcript | None:
    task = _calls.recording_task()
    return task._parts.transcript if task else None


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
