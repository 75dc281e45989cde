"""Keeps the ids of chat completions, which ADK drops. A node knows by them the calls that its endpoint has counted."""

from __future__ import annotations

import copy
import importlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, suppress
from functools import partial
from operator import attrgetter
from types import SimpleNamespace
from typing import Any

from google.adk.models import BaseLlm, LlmResponse

from .. import _calls

_Responses = AsyncGenerator[LlmResponse, None]
# In `custom_metadata`, because ADK may send an `interaction_id` to a vendor as that of the previous response.
_KEY = "chat_completion_id"
# With the function by which each gets a completion.
_MODELS = (
    ("google.adk.integrations.openai", "OpenAILlm", "_openai_client.chat.completions.create"),
    ("google.adk.models.lite_llm", "LiteLlm", "llm_client.acompletion"),
)


def install() -> None:
    for module, name, path in _MODELS:
        # Each needs a further package.
        with suppress(ImportError):
            model = getattr(importlib.import_module(module), name)
            _calls.wrap(model, "generate_content_async", partial(_identified, path))


def id_of(response: LlmResponse) -> str:
    return str((response.custom_metadata or {}).get(_KEY, ""))


def _identified(path: str, generate: Callable[..., _Responses]) -> Callable[..., _Responses]:
    async def responses(model: BaseLlm, *arguments: Any, **named: Any) -> _Responses:
        id = None

        async def chunks(stream: AsyncIterator[Any]) -> AsyncIterator[Any]:
            nonlocal id
            async for chunk in stream:
                id = id or getattr(chunk, "id", None)
                yield chunk

        async def create(**request: Any) -> Any:
            nonlocal id
            completion = await attrgetter(path)(model)(**request)
            id = getattr(completion, "id", None)
            return chunks(completion) if request.get("stream") else completion

        watched = model
        if _calls._model_call.get() is not None:
            # A copy, because calls that run side by side share the model.
            watched, (client, *names) = copy.copy(model), path.split(".")
            stand_in: Any = create
            for name in reversed(names):
                stand_in = SimpleNamespace(**{name: stand_in})
            vars(watched)[client] = stand_in
        async with aclosing(generate(watched, *arguments, **named)) as source:
            async for response in source:
                if id and not response.partial:
                    response.custom_metadata = {**(response.custom_metadata or {}), _KEY: id}
                yield response

    return responses
