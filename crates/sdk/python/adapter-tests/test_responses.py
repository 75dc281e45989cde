"""Adapters name the response of each call, by which a node knows those that its own endpoint has counted."""

import asyncio
import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

import agents
import desk_google_adk
import google.adk.models
import kit
import openai
import pytest
from google.adk.agents import Agent, ParallelAgent, RunConfig
from google.adk.agents.run_config import StreamingMode
from google.adk.integrations.openai import OpenAILlm, OpenAIResponsesLlm
from vendor import MODEL

from orchestra import Task
from orchestra.adapters.google_adk import _completions
from orchestra.testing import run_handler


@pytest.mark.parametrize("way", ["run", "stream"])
@pytest.mark.parametrize("framework", kit.FRAMEWORKS)
def test_a_call_is_reported_with_the_id_of_its_response(framework, way, vendor, monkeypatch):
    reported, desk = [], kit.desk(framework)
    monkeypatch.setattr(Task, "report_usage", lambda _, usage: reported.append(usage.response_id))
    if framework == "openai_agents":
        # The endpoint has only chat completions.
        monkeypatch.setattr(desk, "desk", agents.Agent(name="desk", model=desk.expert.model))

    async def handler(task):
        return await getattr(desk, way)(task.input)

    run_handler(handler, kit.script("Hello."), replay_after_each_part=False)
    assert [id[:5] for id in reported] == ["chat-"]


class Fields(dict):
    """As LiteLLM's objects are, both a mapping and an object."""

    def __getattr__(self, name):
        if name not in self:
            raise AttributeError(name)
        return self[name]


@pytest.fixture
def lite_llm(monkeypatch):
    """ADK's own `LiteLlm`, over a stand-in for the package `litellm`."""

    def fields(value):
        if isinstance(value, list):
            return [fields(one) for one in value]
        return Fields({name: fields(one) for name, one in value.items()}) if isinstance(value, dict) else value

    async def acompletion(model, messages, stream=False, **_):
        answer = await openai.AsyncOpenAI().chat.completions.create(model=model, messages=messages, stream=stream)
        if not stream:
            return package.ModelResponse(fields(answer.model_dump()))
        return (package.ModelResponseStream(fields(chunk.model_dump())) async for chunk in answer)

    package, name = ModuleType("litellm"), "google.adk.models.lite_llm"
    package.__spec__ = ModuleSpec("litellm", None)
    monkeypatch.setitem(sys.modules, "litellm", package)
    module = importlib.import_module(name)
    vars(package).update({symbol: type(symbol, (Fields,), {}) for symbol in module._LITELLM_GLOBAL_SYMBOLS})
    package.acompletion = acompletion
    _completions.install()
    yield module.LiteLlm
    del sys.modules[name], google.adk.models.lite_llm


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize("mode", [StreamingMode.NONE, StreamingMode.SSE])
@pytest.mark.parametrize("kind", ["chat", "responses", "lite_llm"])
def test_adk_agents_that_share_a_model_each_report_their_own_response(kind, mode, vendor, monkeypatch, request):
    reported = []
    monkeypatch.setattr(Task, "report_usage", lambda _, usage: reported.append(usage.response_id))
    make = {"chat": OpenAILlm, "responses": OpenAIResponsesLlm}.get(kind) or request.getfixturevalue(kind)
    model = make(model=MODEL)
    both = ParallelAgent(name="both", sub_agents=[Agent(name=name, model=model) for name in "ab"])

    async def handler(task):
        return await desk_google_adk.run(task.input, both, config=RunConfig(streaming_mode=mode))

    assert run_handler(handler, kit.script("Hello."), replay_after_each_part=False).output == "Hello."
    assert [id[:5] for id in set(reported)] == ["resp-" if kind == "responses" else "chat-"] * 2


def test_outside_of_a_handler_adk_keeps_no_id(vendor):
    events, _ = asyncio.run(desk_google_adk.play(kit.script("Hello.")))
    assert [event.custom_metadata for event in events] == [None]
