"""Handlers in trials, against a scripted node, and their scores."""

import json
from pathlib import Path

import test_protocol

from orchestra import Part, TaskFailed
from orchestra.testing import arun_handler
from orchestra.tools import Tool, Toolbox

CASE = json.loads((Path(__file__).parents[2] / "conformance.json").read_text(encoding="utf-8"))["trial"]


class Trials(test_protocol.Scripted):
    start, accept = test_protocol.Workers.start, test_protocol.Workers.accept

    async def try_out(self, handler, input=None, answers=()):
        """Answers the questions of a trial in their order. Returns those, and its outcome."""
        await self.start(handler, trials=True)
        node, asked = await self.accept(), []
        self.assertTrue(node.hello.trials)
        await node.send(task={"id": "1", "queue": "q", "input_json": json.dumps(input), "trial": True})
        while not (sent := await node.context.read()).HasField("outcome"):
            if sent.save.HasField("recorded"):
                await node.send(saved={"task": "1", **answers[len(asked)]})
                asked.append(sent.save.recorded)
            elif sent.HasField("save"):
                await node.send(saved={"task": "1"})
        return asked, sent.outcome

    async def test_a_worker_takes_no_trials_by_default(self):
        await self.start(print)
        self.assertFalse((await self.accept()).hello.trials)

    async def test_a_trial_runs_only_models_and_what_the_node_allows(self):
        made = []

        async def handler(task):
            outputs = []
            for one in CASE["parts"]:
                part = Part(one["name"], kind=one.get("kind", ""), input=one.get("input"))
                try:
                    outputs.append(await task.run(part, lambda name: made.append(name) or "real", one["name"]))
                except TaskFailed as failed:
                    outputs.append(failed.code)
            await task.score("trial", task.is_trial)
            return outputs

        questions = [one for one in CASE["parts"] if "asks" in one]
        asked, outcome = await self.try_out(handler, answers=[one["answer"] for one in questions])
        self.assertEqual(json.loads(outcome.output_json), [one["gets"] for one in CASE["parts"]])
        self.assertEqual(made, [one["name"] for one in CASE["parts"] if one["gets"] == "real"])
        for call, one in zip(asked, questions, strict=True):
            self.assertEqual({name: getattr(call, name) for name in one["asks"]}, one["asks"])

    async def test_the_tools_of_a_worker_refuse_a_trial(self):
        (toolbox := Toolbox()).add("refund", Tool(lambda: self.fail("the tool has run"), None))
        _, outcome = await self.try_out(toolbox.serve, {"tool": "refund"})
        self.assertEqual(outcome.failure.code, "not_recorded")

    async def test_a_score_is_a_part_with_a_finite_number(self):
        async def handler(task):
            await task.score("helpful", True)
            for name, value in [("a b", 1), ("cost", float("nan")), ("cost", "1")]:
                self.assertRaises(ValueError, task.score, name, value)
            return task.is_trial

        run = await arun_handler(handler)
        self.assertEqual([(part.kind, part.input, part.output) for part in run.parts], [("score", "helpful", 1)])
        self.assertIs(run.output, False)
