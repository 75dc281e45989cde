"""Tokens that expire, against scripted servers."""

import asyncio
import base64
import json
import os
import tempfile
import time
from pathlib import Path
from unittest import mock

import grpc
from test_protocol import Connection, Scripted
from test_sdk import LIMIT

from orchestra import Client, Error, Worker
from orchestra.connection import message


def jwt(seconds):
    claims = base64.urlsafe_b64encode(json.dumps({"exp": time.time() + seconds}).encode())
    return f"e30.{claims.decode().rstrip('=')}.c2ln"


class Tokens(Scripted):
    def setUp(self):
        self.valid, self.seen, self.asked = set(), [], 0

    def source(self, *answers):
        def ask():
            answer = answers[min(self.asked, len(answers) - 1)]
            self.asked += 1
            if isinstance(answer, Exception):
                raise answer
            return answer

        return ask

    async def check(self, context):
        token = dict(context.invocation_metadata())["authorization"].removeprefix("Bearer ")
        self.seen.append(token)
        if token not in self.valid:
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, "the request has no valid token")

    async def client(self, token):
        async def start(request, context):
            await self.check(context)
            return message("StartSessionResponse")(id="ses_1")

        async def call_http(request, context):
            await self.check(context)
            return message("CallHttpResponse")(status=200, body_json="1")

        async def stream(request, context):
            await self.check(context)
            number = int(request.after or 0) + 1
            yield message("StreamItem")(id=str(number), type="ended" if number == 4 else "delta")
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, "the token has expired")

        url = await self.serve(
            "SessionService",
            StartSession=("unary_unary", "StartSessionRequest", start),
            CallHttp=("unary_unary", "CallHttpRequest", call_http),
            StreamSession=("unary_stream", "StreamSessionRequest", stream),
        )
        client = Client(url, token=token)
        self.addAsyncCleanup(client.close)
        return client

    async def test_requests_share_one_renewal_and_a_second_refusal_is_final(self):
        client = await self.client(self.source("a", "b", "c", "d"))
        self.valid = {"b"}
        self.assertEqual(await asyncio.gather(*(client.request("GET", "/v1/status") for _ in range(8))), [1] * 8)
        self.assertEqual(self.asked, 2)
        self.valid = {"c"}
        await client.start("order")
        self.valid, self.seen = set(), []
        with self.assertRaises(Error) as refused:
            await client.request("GET", "/v1/status")
        self.assertEqual((refused.exception.code, self.seen), ("unauthenticated", ["c", "d"]))

    async def test_a_fixed_token_is_sent_once(self):
        with self.assertRaises(Error):
            await (await self.client("a")).request("GET", "/v1/status")
        self.assertEqual(self.seen, ["a"])

    async def test_a_file_is_read_again(self):
        with tempfile.TemporaryDirectory() as directory:
            file = Path(directory, "token")
            with mock.patch.dict(os.environ, ORCHESTRA_TOKEN="", ORCHESTRA_TOKEN_FILE=str(file)):
                clients = [await self.client(None), await self.client(file)]
            for token in "ab":
                file.write_text(f"{token}\n")
                self.valid = {token}
                self.assertEqual([await client.request("GET", "/v1/status") for client in clients], [1, 1])

    async def test_a_stream_outlives_several_tokens(self):
        ask = self.source(*"abcd")

        async def sign_in():
            return ask()

        client, self.valid = await self.client(sign_in), set("abcd")
        self.assertEqual([item.id async for item in client.stream("ses_1")], list("1234"))
        self.assertEqual(self.seen, list("abcd"))

    async def test_a_worker_keeps_its_task_and_has_the_next_token_ready(self):
        connections, finish = asyncio.Queue(), asyncio.Event()

        async def work(requests, context):
            await self.check(context)
            connections.put_nowait(connection := Connection(context))
            await connection.broken.wait()
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, "the token has expired")

        async def accept():
            node = await asyncio.wait_for(connections.get(), LIMIT)
            self.addCleanup(node.broken.set)
            node.hello = await node.receive("hello")
            await node.send(welcome={"lease_ms": 10_000})
            return node

        async def handler(task):
            task.progress("begun")
            await finish.wait()
            return "done"

        first, away = jwt(2), OSError("the issuer is away")
        self.valid = {first, "second", "third"}
        url = await self.serve("WorkerService", Work=("stream_stream", "FromWorker", work))
        worker = Worker(url, token=self.source(away, first, "second", "third", "wrong"))
        worker.task("q")(handler)
        running = asyncio.create_task(worker.run(handle_signals=False))
        self.addCleanup(running.cancel)
        node = await accept()
        await node.send(task={"id": "1", "queue": "q"})
        await node.receive("progress")
        deadline = time.monotonic() + LIMIT
        while worker._connector.tokens.current == first:
            self.assertLess(time.monotonic(), deadline, "the token was not replaced before its end")
            await asyncio.sleep(0.02)
        for _ in range(2):
            node.broken.set()
            node = await accept()
            self.assertEqual(node.hello.in_hand, ["1"])
        finish.set()
        self.assertEqual((await node.receive("outcome")).output_json, '"done"')
        node.broken.set()
        with self.assertRaisesRegex(Error, "rejected the worker"):
            await asyncio.wait_for(running, LIMIT)
        self.assertEqual(self.seen, [first, "second", "third", "wrong"])
