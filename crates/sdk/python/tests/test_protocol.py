"""Tests against scripted servers, whose connections break at a chosen moment."""

import asyncio
import json
import threading
import unittest
from unittest import mock

import grpc
import grpc.aio
from test_sdk import LIMIT

from orchestra import Client, Resources, TaskFailed, Usage, Worker
from orchestra.cache import Cache
from orchestra.connection import message

FromWorker, ToWorker = message("FromWorker"), message("ToWorker")
PIECE = 1 << 20
UNAVAILABLE = grpc.StatusCode.UNAVAILABLE


def page(history, earlier, count, key="key"):
    """A page of a history in which each result is a letter, and a mark is all letters so far."""
    journal = {"key": key, "mark": history[:count], "earlier": earlier, "earlier_mark": history[:earlier]}
    return [{"name": name, "output_json": json.dumps(name)} for name in history[earlier:count]], journal


class Journals(unittest.IsolatedAsyncioTestCase):
    async def fetched_for(self, cache, history, key="key"):
        """Loads a task from a node with pages of two results. Returns how many results were fetched."""
        sent = []

        async def fetch(request):
            results, journal = page(history, max(request.count - 2, request.known), request.count, key)
            sent.extend(results)
            return message("Fetched")(results=results, journal=journal)

        saved, journal = page(history, len(history) - 1, len(history), key)
        results = await cache.load(message("Task")(id=history, saved=saved, journal=journal), fetch)
        self.assertEqual("".join(result.name for result in results), history)
        return len(sent)

    async def test_only_what_the_worker_lacks_is_fetched(self):
        cache = Cache()
        self.assertEqual(await self.fetched_for(cache, "abcd"), 3)
        self.assertEqual(await self.fetched_for(cache, "abcd"), 0, "another attempt")
        results, journal = page("abcde", 4, 5)
        cache.append(message("Save")(task="abcd", after=4, results=results), message("Journal")(**journal))
        self.assertEqual(await self.fetched_for(cache, "abcdef"), 0, "its own result, and the end of a wait")
        self.assertEqual(await self.fetched_for(cache, "abcdefghij"), 3, "another worker went on")
        self.assertEqual(await self.fetched_for(cache, "abcdefghiXYZ"), 11, "a takeover lost a result")
        self.assertEqual(await self.fetched_for(cache, "xy"), 1, "a renewal")
        cache.forget("xy")
        self.assertEqual(cache.size, 0)

    async def test_the_results_that_were_used_longest_ago_give_way(self):
        cache = Cache(2500)
        loads = ["ab", "cd", "ab", "ef", "ab", "cd", "vwxyz", "vwxyz", "ab"]
        self.assertEqual([await self.fetched_for(cache, key, key) for key in loads], [1, 1, 0, 1, 0, 1, 4, 4, 0])

        async def refuse(request):
            return message("Fetched")(refused={"code": "journal_unavailable", "message": "no"})

        with self.assertRaises(TaskFailed) as failed:
            await cache.load(message("Task")(journal=page("uv", 1, 2)[1]), refuse)
        self.assertEqual((failed.exception.code, failed.exception.permanent), ("journal_unavailable", False))


class Connection:
    """The node's end of a worker's connection."""

    def __init__(self, context):
        self.context, self.broken = context, asyncio.Event()

    async def send(self, **fields):
        encoded = ToWorker(**fields).SerializeToString()
        pieces = [{"data": encoded[at : at + PIECE], "total": len(encoded)} for at in range(0, len(encoded), PIECE)]
        for sent in [{"piece": piece} for piece in pieces] if len(pieces) > 1 else [fields]:
            await self.context.write(ToWorker(**sent))

    async def receive(self, kind):
        """The next message other than a heartbeat, which must be of this kind."""
        joined = b""
        while True:
            received = await asyncio.wait_for(self.context.read(), LIMIT)
            assert received.ByteSize() < PIECE + 100
            if received.HasField("piece") and kind != "piece":
                joined += received.piece.data
                if len(joined) < received.piece.total:
                    continue
                received = FromWorker.FromString(joined)
            if not received.HasField("heartbeat"):
                assert received.WhichOneof("message") == kind, str(received)[:500]
                return getattr(received, kind)


class Scripted(unittest.IsolatedAsyncioTestCase):
    async def serve(self, service, **methods):
        """Serves methods, each given as its kind, the name of its request and its function. Returns the URL."""
        handlers = {
            name: getattr(grpc, f"{kind}_rpc_method_handler")(
                function, message(request).FromString, lambda response: response.SerializeToString()
            )
            for name, (kind, request, function) in methods.items()
        }
        server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler(f"orchestra.v1.{service}", handlers)])
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        self.addAsyncCleanup(server.stop, None)
        return f"http://127.0.0.1:{port}"


class Workers(Scripted):
    async def start(self, handler, **options):
        self.connections = asyncio.Queue()

        async def work(requests, context):
            self.connections.put_nowait(connection := Connection(context))
            await connection.broken.wait()

        worker = Worker(await self.serve("WorkerService", Work=("stream_stream", "FromWorker", work)), **options)
        worker.task("q")(handler)
        running = asyncio.create_task(worker.run(handle_signals=False))
        self.worker, self.running = worker, running

        async def stop():
            running.cancel()
            await asyncio.wait([running])

        self.addAsyncCleanup(stop)

    async def accept(self, previous=None, has_task=True):
        if previous:
            previous.broken.set()
        node = await asyncio.wait_for(self.connections.get(), LIMIT)
        self.addCleanup(node.broken.set)
        hello = node.hello = await node.receive("hello")
        self.assertEqual((hello.large_values, hello.in_hand), (True, ["1"] if previous and has_task else []))
        await node.send(welcome={"lease_ms": 10_000, "large_values": True})
        return node

    async def test_a_task_goes_on_wherever_its_connection_breaks(self):
        async def handler(task):
            known = [await task.run(name, self.fail) for name in "abc"]
            large = await task.run("d", lambda: task.input * 2)
            await task.sleep(1)
            for word in ("all ", "done"):
                task.output(word)
            return [known, len(large), task.resources == Resources(512, 0.5)]

        await self.start(handler)
        saved, journal = page("abc", 2, 3)
        task = {"id": "1", "queue": "q", "input_json": json.dumps("é" * PIECE, ensure_ascii=False)}
        node = await self.accept()
        await node.send(piece={"data": b"lost", "total": 2 * PIECE})
        node.broken.set()
        node = await self.accept()
        await node.send(task={**task, "saved": saved, "journal": journal})
        asked = await node.receive("fetch")
        node = await self.accept(node)
        self.assertEqual((await node.receive("fetch"), asked.count, asked.mark), (asked, 2, "ab"))
        results, journal = page("abc", 0, 2)
        await node.send(fetched={"task": "1", "results": results, "journal": journal})
        await node.receive("piece")
        node = await self.accept(node)
        save = await node.receive("save")
        self.assertEqual((save.after, len(save.results[0].output_json)), (3, 2 * PIECE + 2))
        await node.send(saved={"task": "1", "journal": {"key": "key", "mark": "abcd"}})
        (wait,) = (await node.receive("outcome")).waits.waits
        await node.send(recorded="1")

        again = {"id": "2", "saved": [{"name": wait.name, "elapsed": True}], "journal": page("abcde", 4, 5)[1]}
        await node.send(task={**task, **again, "resources": {"memory_bytes": 512, "millicpus": 500}})
        self.assertEqual((await node.receive("output")).text, "all done")
        self.assertEqual(json.loads((await node.receive("outcome")).output_json), [list("abc"), 2 * PIECE, True])

    @mock.patch("orchestra.late._ANSWER_TIMEOUT", float("inf"))
    async def test_the_calls_of_a_revoked_task_are_sent_until_they_are_answered(self):
        is_saving, has_reported, has_begun = asyncio.Event(), asyncio.Event(), asyncio.Event()
        loop, is_revoked = asyncio.get_running_loop(), threading.Event()
        self.addCleanup(is_revoked.set)

        async def handler(task):
            def call(tokens):
                task.report_usage(Usage(model="m", input_tokens=tokens))

            async def behind():
                await is_saving.wait()
                call(2)
                has_reported.set()

            def in_thread():
                loop.call_soon_threadsafe(has_begun.set)
                is_revoked.wait()
                call(4)

            parts = {"sent": lambda: call(1), "behind": behind, "in thread": in_thread}
            await asyncio.gather(*(task.run(name, work) for name, work in parts.items()))

        def calls(save):
            return [(result.part.usage.input_tokens, bool(result.output_json)) for result in save.results]

        await self.start(handler)
        node = await self.accept()
        await node.send(task={"id": "1", "queue": "q"})
        saves = [await node.receive("save")]
        is_saving.set()
        await asyncio.wait_for(asyncio.gather(has_reported.wait(), has_begun.wait()), LIMIT)
        await node.send(revoked="1")
        saves.append(await node.receive("save"))
        is_revoked.set()
        saves.append(await node.receive("save"))
        self.assertEqual([calls(save)[-1] for save in saves], [(1, True), (2, False), (4, False)])
        self.assertEqual(len({save.after for save in saves}), 3, "each call has a position of its own")

        node = await self.accept(node, has_task=False)
        self.assertEqual([await node.receive("save") for _ in saves], saves)
        self.worker.stop()
        await node.receive("leaving")
        for _ in saves:
            await node.send(saved={"task": "1", "refused": {"code": "revoked"}})
        await asyncio.wait_for(self.running, LIMIT)


class Clients(Scripted):
    async def client(self, functions):
        """A client of a node with these functions. One that yields is a stream."""
        kinds = {"StreamSession": "unary_stream", "StreamEvents": "unary_stream", "ReadValue": "unary_stream"}
        methods = {name: (kinds.get(name, "unary_unary"), f"{name}Request", f) for name, f in functions.items()}
        client = Client(await self.serve("SessionService", **methods))
        self.addAsyncCleanup(client.close)
        return client

    @staticmethod
    async def get(request, context):
        details = {"events": 1, "input": None, "input_url": "in", "output": None, "output_url": "out"}
        return message("Session")(id=request.id, status="completed", json=json.dumps(details))

    async def test_a_stream_resumes_behind_its_last_item(self):
        asked = []

        async def stream(request, context):
            asked.append(request.after)
            if request.after == "2":
                yield message("StreamItem")(id="3", type="ended", status="completed")
            elif request.after != "3":
                yield message("StreamItem")(id=str(len(asked)), type="delta", step="a", kind="text", offset=0, text="x")
            if not request.after:
                await context.abort(UNAVAILABLE, "the node is stopping")

        client = await self.client({"StreamSession": stream, "GetSession": self.get})
        items = [(item.type, item.offset, item.text, item.status) async for item in client.stream("s")]
        self.assertEqual(items, [("delta", 0, "x", None)] * 2 + [("ended", None, "", "completed")])
        self.assertEqual(([item async for item in client.stream("s", after="3")], asked), ([], ["", "1", "2", "3"]))

    async def test_values_replace_their_urls(self):
        reads, histories = [], ["lost", "kept"]

        async def read(request, context):
            reads.append(request.url)
            if request.url == "lost":
                await context.abort(grpc.StatusCode.NOT_FOUND, "no such event")
            encoded = f'"é {request.url}"'.encode()
            yield message("ReadValueResponse")(data=encoded[:2])
            if len(reads) == 1:
                await context.abort(UNAVAILABLE, "the node is stopping")
            yield message("ReadValueResponse")(data=encoded[2:])

        async def events(request, context):
            data = {"name": "n", "output": None, "error": None, "value_url": histories.pop(0)}
            yield message("Event")(type="result_saved", hash=data["value_url"], data_json=json.dumps(data))

        client = await self.client({"GetSession": self.get, "ReadValue": read, "StreamEvents": events})
        self.assertIsNone((await client.get("s", large_values=False)).output)
        ended = await client.get("s")
        self.assertEqual((ended.output, ended.details), ("é out", {"events": 1, "input": "é in", "output": "é out"}))
        seen = [event.data async for event in client.events("s")]
        self.assertEqual(seen, [{"name": "n", "output": "é kept", "error": None}])
        self.assertEqual(reads, ["in", "in", "out", "lost", "kept"])

    async def test_calls_are_read_past_an_empty_page(self):
        async def calls(request, context):
            listed, following = {0: ([1], 5), 5: ([], 9), 9: ([2], None)}[getattr(request, "from")]
            return message("ListSessionCallsResponse")(json=json.dumps({"calls": listed, "next": following}))

        client = await self.client({"ListSessionCalls": calls})
        self.assertEqual([call async for call in client.calls("s")], [1, 2])
