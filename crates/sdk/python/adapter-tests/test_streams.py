"""What a chat page gets of an agent in each framework, from a real node."""

import json

import kit
import pytest
from kit import LIMIT, lookup, refund, script
from vendor import INPUT_TOKENS

from orchestra import Budget, StreamText


def answers(items):
    """The agent and the text of each call that has any, as a client joins them by step."""
    text = StreamText()
    for item in items:
        text.add(item)
    agents = {item.step: item.agent for item in items if item.type == "committed"}
    return [(agents[step], text.get(step)) for step in text.steps if text.get(step)]


@pytest.mark.parametrize("framework", kit.FRAMEWORKS)
def test_a_page_gets_tools_approvals_and_answers_wherever_it_resumes(framework, node, client, vendor):
    prompt = script([lookup("a")], [refund("1")], "it is not refunded")
    with kit.session_of(node, client, kit.desk(framework).run, prompt) as session:
        for item in client.stream(session.id):
            if item.type == "approval_requested":
                assert json.loads(item.value) == {"order": "1"}
                session.reject(item.step, digest=item.digest, reason="too old")
    items = list(client.stream(session.id))
    assert answers(items) == [("desk", "it is not refunded")]
    called, results = ([item for item in items if item.type == kind] for kind in ("tool_called", "tool_result"))
    assert [(item.tool, json.loads(item.arguments)) for item in called] == [tuple(lookup("a")), tuple(refund("1"))]
    assert [item.tool_call for item in results] == [item.tool_call for item in called]
    assert [(item.result, item.failed) for item in results] == [("<a>", False), ("too old", True)]
    assert [item.decision for item in items if item.type == "approval_decided"] == ["reject"]
    for index, item in enumerate(items[:-1]):
        assert list(client.stream(session.id, after=item.id)) == items[index + 1 :]
    first, _, last = client.calls(session.id)
    assert [(used["tool"], used["result"]) for used in first["tool_calls"]] == [("lookup", "<a>")]
    assert (last["answer"], last["request"], last["has_transcript"]) == ("it is not refunded", None, True)


def test_an_answer_that_uses_up_a_budget_stays(node, client, vendor):
    queue, budget = kit.new_name(), Budget(tokens=INPUT_TOKENS, on_exceeded="pause")
    with node.serve(kit.worker_of(node.url, queue, kit.desk("openai_agents").stream)):
        session = client.submit(queue=queue, input=script("it has shipped"), budget=budget)
        kit.wait_until(lambda: session.get().details.get("paused"))
        session.cancel()
        session.wait(timeout=LIMIT)
    assert answers(list(client.stream(session.id))) == [("desk", "it has shipped")]
