"""The same agent in each framework, with the vendor's real client, against a real node."""

import asyncio
import re
from pathlib import Path

import kit
import pytest
from kit import LIMIT, lookup, questions, refund, script, wait_until
from vendor import COST_MICROUSD, INPUT_TOKENS, MODEL, OUTPUT_TOKENS

from orchestra import StreamText

pytestmark = pytest.mark.parametrize("framework", kit.FRAMEWORKS)
GUIDES = Path(__file__).parents[4] / "docs/guides"


def test_no_saved_call_is_repeated_when_the_worker_and_the_node_are_killed(framework, node, client, vendor):
    inner = script([lookup("c"), lookup("hold-inner")])
    prompt = script([lookup("a"), ["fail", {}]], [lookup("b"), ["delegate", {"input": inner}]], [lookup("hold-node")])
    queue = kit.new_name()
    session = client.submit(queue=queue, input=prompt)
    with kit.process(kit.__file__, framework, node.url, queue):
        # These finish while a tool beside them is held, so they run in parallel.
        wait_until(lambda: vendor.tool_calls["hold-inner"])
        wait_until(lambda: all(result in str(kit.saved(client, session)) for result in ("<b>", "<c>")))
    vendor.release("hold-inner")
    with node.serve(kit.worker_of(node.url, queue, kit.desk(framework).run)):
        wait_until(lambda: vendor.tool_calls["hold-node"])
        node.kill()
        vendor.release("hold-node")
        node.start()
        output = session.result(timeout=LIMIT)
    assert re.findall("<(.*?)>", output) == ["a", "fail", "b", "c", "hold-inner", "hold-node"]
    assert list(vendor.model_calls.values()) == [1] * 6
    # This result was not saved. It is delivered if the worker is back in time, and else made again.
    assert vendor.tool_calls.pop("hold-node") in (1, 2)
    assert vendor.tool_calls == {"a": 1, "fail": 1, "b": 1, "c": 1, "hold-inner": 2}
    usage = session.get().details["usage"]
    assert (usage["tokens_in"], usage["tokens_out"]) == (6 * INPUT_TOKENS, 6 * OUTPUT_TOKENS)
    assert usage["cost_microusd"] == 6 * COST_MICROUSD


def test_parts_show_the_conversation(framework, node, client, vendor):
    prompt = script([lookup("a")])
    with kit.session_of(node, client, kit.desk(framework).run, prompt) as session:
        assert session.result(timeout=LIMIT) == "<a>"
    asked, tool, answered = (event["data"] for event in kit.saved(client, session) if event["data"].get("kind"))
    assert asked["name"].startswith("model:desk")
    assert (asked["report"]["provider"], asked["report"]["model"]) == ("openai", MODEL)
    # ADK adds a sentence about the agent's name.
    asked["input"][0]["content"] = asked["input"][0]["content"].partition("\n\nYou are an agent.")[0]
    assert asked["input"] == [{"role": "system", "content": "Be brief."}, {"role": "user", "content": prompt}]
    (call,) = asked["output"]["tool_calls"]
    assert (call["name"], call["arguments"]) == ("lookup", {"key": "a"})
    assert tool["name"].startswith(f"lookup:{call['id']}") and tool["input"] == {"key": "a"}
    assert answered["output"]["text"] == "<a>" and not answered.get("input")


def test_several_approvals_wait_in_the_inbox_at_once(framework, node, client, vendor):
    prompt = script([refund("1"), refund("2"), refund("3"), lookup("a")])
    with kit.session_of(node, client, kit.desk(framework).run, prompt) as session:
        steps = {question["value"]["order"]: question["step"] for question in questions(client, session, 3)}
        session.reject(steps["3"], reason="too old")
        session.approve(steps["1"])
        session.approve(steps["2"], value="no arguments")
        (again,) = wait_until(lambda: [one for one in questions(client, session, 1) if "JSON object" in one["prompt"]])
        assert "refund 2" not in vendor.tool_calls
        session.approve(again["step"], value={"order": 22})
        (again,) = wait_until(lambda: [one for one in questions(client, session, 1) if "$.order" in one["prompt"]])
        session.approve(again["step"], value={"order": "22"})
        output = session.result(timeout=LIMIT)
    assert re.search(r'{"order": "22"}[^<]*<refund 22>', output) and "too old" in output
    assert vendor.tool_calls == {"refund 1": 1, "refund 22": 1, "a": 1}
    assert list(vendor.model_calls.values()) == [1, 1]


def test_parallel_sub_agents_ask_for_approvals(framework, node, client, vendor):
    inner = [script([lookup(order)], [refund(order)]) for order in ("1", "22")]
    prompt = script([["escalate", {"input": one}] for one in inner])
    with kit.session_of(node, client, kit.desk(framework).run, prompt) as session:
        for question in questions(client, session, 2):
            session.approve(question["step"])
        assert session.result(timeout=LIMIT) == "<1> <refund 1> <22> <refund 22>"
    assert vendor.tool_calls == {"1": 1, "22": 1, "refund 1": 1, "refund 22": 1}
    assert list(vendor.model_calls.values()) == [1] * 8


def test_text_reaches_clients_while_the_model_writes(framework, node, client, vendor):
    prompt, text = script([lookup("a")], "it will hold now"), StreamText()
    # ADK's session is a part too.
    parts_max = 4 if framework == "google_adk" else 3
    with kit.session_of(node, client, kit.desk(framework).stream, prompt) as session:
        for item in client.stream(session.id):
            text.add(item)
            if item.text.endswith("will"):
                assert len(kit.saved(client, session)) <= parts_max, "the answer is not finished"
                vendor.release("hold")
        assert session.result(timeout=LIMIT) == "it will hold now"
    assert list(vendor.model_calls.values()) == [1, 1] and vendor.tool_calls == {"a": 1}
    assert session.get().details["usage"]["tokens_out"] == 2 * OUTPUT_TOKENS


def test_an_agent_that_has_been_in_a_handler_works_outside_of_one(framework, vendor):
    assert asyncio.run(kit.desk(framework).stream(script([lookup("a")]))) == "<a>"


def test_the_page_of_the_manual(framework, node, client, vendor, tmp_path):
    page = (GUIDES / "frameworks.md").read_text()
    blocks = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    (code,) = [code for code in blocks if f"orchestra.adapters.{framework} " in code]
    assert len(code.splitlines()) < 25
    (tmp_path / "worker.py").write_text(code.replace("http://127.0.0.1:7101", node.url))
    vendor.script = [[refund("7")]]
    with kit.process(tmp_path / "worker.py"):
        session = client.submit(queue="desk", input="Refund order 7.")
        questions(client, session, 1)
        session.approve()
        assert session.result(timeout=LIMIT) == "refunded 7"
