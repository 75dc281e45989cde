"""The items that the parts of a plain handler save. No node is needed."""

import asyncio
import contextlib
import json
from pathlib import Path

from orchestra import Part, Retry, TaskFailed, offline, wire

VECTOR = json.loads((Path(__file__).parents[2] / "conformance.json").read_text(encoding="utf-8"))["items"]


def saved_by(handler, write_answer=lambda *_: None):
    """Runs a handler once, and returns its saved results and its output."""
    output = []

    async def run():
        run = await offline.Run.of(handler, wire.Task(id="t"))
        vars(run.task)["_write_answer"], run.write = write_answer, output.append
        await run.go()
        await run.close()
        return run.saved

    return asyncio.run(run()), output


def expanded(text):
    return text if isinstance(text, str) else text[0] * text[1]


def test_parts_save_the_items_that_all_sdks_agree_on():
    async def handler(task):
        def work(part):
            for text in part.get("writes", ()):
                task.output(expanded(text))
            if "fails" in part:
                raise TaskFailed(part["fails"])
            return part.get("returns")

        for part in VECTOR["parts"]:
            with task.private() if part.get("private") else contextlib.nullcontext():
                call = task.run(Part(part["name"], kind=part.get("kind", ""), input=part.get("input")), work, part)
            # What counts is where it is called, and not where it is awaited.
            with contextlib.suppress(TaskFailed):
                await call

    saved, output = saved_by(handler)
    items = {result.name: result.part.items for result in saved}
    for part in VECTOR["parts"]:
        found = [(one.kind, one.text, "hidden" * one.hidden + "failed" * one.failed) for one in items[part["name"]]]
        assert found == [(kind, expanded(text), flag) for kind, text, flag in part["items"]], part["name"]
    assert output == VECTOR["output"]


def test_long_answers_of_parts_that_end_together_are_not_saved_at_once(monkeypatch):
    sizes, save = [], wire.Save

    async def handler(task):
        async def answer():
            task.output("a" * 300_000)

        await asyncio.gather(*(task.run(Part(f"writer {n}", kind="model"), answer) for n in range(4)))

    monkeypatch.setattr(wire, "Save", lambda **fields: sizes.append(save(**fields).ByteSize()) or save(**fields))
    saved_by(handler)
    assert sum(sizes) > 1_200_000 and max(sizes) < 600_000


def test_the_text_of_a_failed_attempt_is_discarded():
    pieces, attempts = [], iter([False, True])

    async def handler(task):
        def answer():
            task.output("né")
            assert next(attempts)
            task.output("e")

        await task.run(Part("desk", kind="model", retry=Retry(delay=0.001)), answer)

    saved, _ = saved_by(handler, lambda _, piece: pieces.append(piece))
    (item,) = [item for result in saved for item in result.part.items]
    assert (item.agent, item.text) == ("desk", "née")
    told = [(piece["call"] == item.call, piece.get("offset"), piece.get("discarded")) for piece in pieces]
    assert told == [(False, 0, None), (False, None, True), (True, 0, None), (True, 3, None)]
