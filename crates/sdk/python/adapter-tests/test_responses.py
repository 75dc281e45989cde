"""Adapters name the response of each call, by which a node knows those that its own endpoint has counted."""

import agents
import kit
import pytest

from orchestra import Task
from orchestra.testing import run_handler


@pytest.mark.parametrize("way", ["run", "stream"])
@pytest.mark.parametrize("framework", kit.FRAMEWORKS)
def test_a_call_is_reported_with_the_id_of_its_response(framework, way, vendor, monkeypatch):
    reported, desk = [], kit.desk(framework)
    monkeypatch.setattr(Task, "report_usage", lambda _, usage: reported.append(usage.response_id))
    if framework == "google_adk":
        pytest.skip("ADK drops the id of a chat completion")
    if framework == "openai_agents":
        # The endpoint has only chat completions.
        monkeypatch.setattr(desk, "desk", agents.Agent(name="desk", model=desk.expert.model))

    async def handler(task):
        return await getattr(desk, way)(task.input)

    run_handler(handler, kit.script("Hello."), replay_after_each_part=False)
    assert [id[:5] for id in reported] == ["chat-"]
