"""Calls of ADK's models as parts. The result of one is the list of its responses, with the partial ones."""

from __future__ import annotations

import copy
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing
from itertools import takewhile
from types import SimpleNamespace
from typing import Any

from google.adk.agents import InvocationContext
from google.adk.apps.llm_event_summarizer import LlmEventSummarizer
from google.adk.flows.llm_flows.base_llm_flow import BaseLlmFlow
from google.adk.flows.llm_flows.core._model_call import resolve_llm
from google.adk.flows.llm_flows.tools._functions import populate_client_function_call_id
from google.adk.models import LlmRequest, LlmResponse
from google.adk.tools.function_tool import FunctionTool
from google.genai import types

from ...options import Usage
from ...transcript import hiding
from .. import _calls, _turns
from . import _completions, _runs

_Responses = AsyncGenerator[LlmResponse, None]
WITHDRAWAL = FunctionTool(_turns.withdraw_approval)
# Fields of a tool that the worker runs.
_OWN_TOOLS = ("function_declarations", "computer_use")


def install() -> None:
    # Inside the callbacks for errors, and after those that may change the request or answer in the model's place.
    _calls.wrap(BaseLlmFlow, "_run_and_handle_error", _agent_call)
    _calls.wrap(LlmEventSummarizer, "maybe_summarize_events", _compaction)


def _agent_call(handle: Callable[..., _Responses]) -> Callable[..., _Responses]:
    def call(
        flow: BaseLlmFlow,
        responses: _Responses,
        context: InvocationContext,
        request: LlmRequest,
        *more: Any,
        **named: Any,
    ) -> _Responses:
        if (run := _runs.current()) is not None:
            _join_conversation(run, context, request)
            responses = _saved(run, context.agent.name if context.agent else "", request, responses)
        return handle(flow, responses, context, request, *more, **named)

    return call


def _join_conversation(run: _runs.Run, context: InvocationContext, request: LlmRequest) -> None:
    async def ask(prompt: str) -> tuple[str, Usage]:
        model = await resolve_llm(context)
        asked = LlmRequest(model=model.model, contents=[types.Content(role="user", parts=[types.Part(text=prompt)])])
        answer = _answer(asked, [response async for response in model.generate_content_async(asked)])
        return answer.text, answer.usage

    if run.conversation is not None:
        run.conversation._summarize = _turns.summarizer(run.task, ask)
        if run.conversation.waiting and WITHDRAWAL.name not in request.tools_dict:
            request.append_tools([WITHDRAWAL])


def _compaction(summarize: Callable[..., Any]) -> Callable[..., Any]:
    async def call(summarizer: LlmEventSummarizer, **arguments: Any) -> Any:
        if (run := _runs.current()) is None:
            return await summarize(summarizer, **arguments)
        model, saving = summarizer._llm, copy.copy(summarizer)

        def generate(request: LlmRequest, stream: bool) -> _Responses:
            return _saved(run, "compaction", request, model.generate_content_async(request, stream))

        vars(saving)["_llm"] = SimpleNamespace(model=model.model, generate_content_async=generate)
        with hiding():
            return await summarize(saving, **arguments)

    return call


async def _saved(run: _runs.Run, agent: str, request: LlmRequest, responses: _Responses) -> _Responses:
    """`responses` has not been started, and is only if the call has no result."""
    live = _calls.Relay()

    async def answer() -> _calls.Answer:
        written: list[LlmResponse] = []
        is_live = run.options.live_events
        async with aclosing(responses):
            async for response in responses:
                if response.partial:
                    _calls.stream_text(text_of(response.content))
                else:
                    # Gemini gives calls no ids, and ADK would make up others in each run.
                    populate_client_function_call_id(response)  # type: ignore[arg-type]
                    # ADK acts on a whole response, which therefore has to be saved first.
                    is_live = False
                written.append(response)
                if is_live:
                    live.put(response.model_copy(deep=True))
        return _answer(request, written)

    tools = [tool for tool in request.config.tools or () if isinstance(tool, types.Tool)]
    declarations = {one.name: one for tool in tools for one in tool.function_declarations or ()}
    hosted = [name for tool in tools for name, value in tool if value is not None and name not in _OWN_TOOLS]
    call = _calls.call_model(
        run.task, agent, _new_messages(request), answer, lambda name: _schema(declarations.get(name)), hosted=hosted
    )
    async with aclosing(live.run(call)) as early:
        async for response in early:
            yield response
    for saved in live.result[live.count :]:
        yield LlmResponse.model_validate(saved)


def _answer(request: LlmRequest, responses: Sequence[LlmResponse]) -> _calls.Answer:
    whole = [response for response in responses if not response.partial]
    calls = [
        _calls.ToolCall(call.id or "", call.name or "", call.args or {})
        for response in whole
        for call in response.get_function_calls()
    ]
    text = "".join(text_of(response.content) for response in whole)
    saved = [response.model_dump(mode="json", exclude_none=True, warnings=False) for response in responses]
    return _calls.Answer(saved, text, calls, _usage(request, responses))


def _usage(request: LlmRequest, responses: Sequence[LlmResponse]) -> Usage:
    def last(name: str) -> Any:
        """Each response of a stream has the counts so far."""
        return next((value for response in reversed(responses) if (value := getattr(response, name))), None)

    used = last("usage_metadata") or types.GenerateContentResponseUsageMetadata()
    input = (used.prompt_token_count or 0) + (used.tool_use_prompt_token_count or 0)
    reasoning = used.thoughts_token_count or 0
    # Only some of ADK's models count thoughts among the candidates' tokens, but all do in the total.
    total = used.total_token_count or input + (used.candidates_token_count or 0) + reasoning
    return Usage(
        # LiteLLM puts the provider in front, and Vertex a path.
        model=(last("model_version") or request.model or "").rpartition("/")[2],
        input_tokens=input,
        output_tokens=max(total - input, used.candidates_token_count or 0),
        cached_tokens=used.cached_content_token_count or 0,
        cache_written_tokens=last("cache_creation_token_count") or 0,
        reasoning_tokens=reasoning,
        response_id=last("interaction_id") or next(filter(None, map(_completions.id_of, reversed(responses))), ""),
    )


def _schema(declaration: types.FunctionDeclaration | None) -> Any:
    if declaration is None or declaration.parameters is None:
        return declaration and declaration.parameters_json_schema
    return declaration.parameters.json_schema.model_dump(mode="json", by_alias=True, exclude_none=True)


def _new_messages(request: LlmRequest) -> Iterator[tuple[str, str]]:
    new = list(takewhile(lambda content: content.role == "user", reversed(request.contents)))
    if isinstance(system := request.config.system_instruction, str) and len(new) == len(request.contents):
        yield "system", system
    yield from (("user", text) for content in reversed(new) if (text := text_of(content)))


def text_of(content: types.Content | None) -> str:
    return "".join(part.text or "" for part in (content and content.parts) or () if not part.thought)
