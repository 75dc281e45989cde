"""The items that the parts of a plain handler save. No node is needed."""

import asyncio

from orchestra import Part, Retry, offline, wire


def test_a_part_saves_its_answer_and_its_tool_unless_it_is_private():
    pieces, output, attempts = [], [], iter([False, True, True])

    async def handler(task):
        def answer():
            task.output("né")
            assert next(attempts)
            task.output("e")

        vars(task)["_write_answer"] = lambda _, piece: pieces.append(piece)
        await task.run(Part("desk", kind="model", retry=Retry(delay=0.001)), answer)
        await task.run(Part("find", kind="tool", input=[7]), lambda: task.output("looking") or {"at": "Oslo"})
        with task.private():
            await task.run(Part("screen", kind="model"), answer)

    async def run():
        run = await offline.Run.of(handler, wire.Task(id="t"))
        run.write = output.append
        await run.go()
        await run.close()
        return [item for saved in run.saved for item in saved.part.items]

    items = asyncio.run(run())
    assert [(item.kind, item.agent or item.tool, item.text, item.hidden) for item in items] == [
        ("answer", "desk", "née", False),
        ("tool_called", "find", "[7]", False),
        ("tool_result", "find", '{"at":"Oslo"}', False),
        ("answer", "screen", "née", True),
    ]
    told = [(piece["call"] == items[0].call, piece.get("offset"), piece.get("discarded")) for piece in pieces]
    assert told == [(False, 0, None), (False, None, True), (True, 0, None), (True, 3, None)]
    assert output == ["looking"]
