"""Stands in for a model: it chooses a tool by keywords, and answers with the first paragraph of the tool's result."""

import asyncio
import json
import re
from collections.abc import AsyncIterator

from pydantic_ai.messages import ModelMessage, ToolReturnPart
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel


def choose(text: str, tools: list[str]) -> tuple[str, dict[str, object]]:
    if "cancel" in text.lower() and "withdraw_approval" in tools:
        return "withdraw_approval", {"number": 1}
    if order := re.search(r"\d{4}", text):
        return "refund", {"order": order[0], "reason": text}
    return "search_help", {"question": text}


async def reply(messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
    # Pydantic AI adds a note of its own when a tool comes or goes.
    said = [(part, str(getattr(part, "content", ""))) for part in messages[-1].parts]
    last, text = next((part, text) for part, text in reversed(said) if not text.startswith("<system>"))
    if isinstance(last, ToolReturnPart):
        paragraph = next(line for line in text.splitlines() if line and not line.startswith("#"))
        for word in re.findall(r"\s*\S+", paragraph):
            await asyncio.sleep(0.05)
            yield word
    else:
        tool, arguments = choose(text, [tool.name for tool in info.function_tools])
        yield {0: DeltaToolCall(tool, json.dumps(arguments))}


model = FunctionModel(stream_function=reply)
