"""Tests of the client at routers: scripted ones, and real ones of the program that the environment names as BINARY."""

import asyncio
import json
import os
import subprocess
import tempfile
import time
import unittest
import urllib.request
from pathlib import Path
from unittest import mock

import grpc
import grpc.aio
from test_sdk import LIMIT, free_address

from orchestra import Client
from orchestra.connection import message

# How a script answers a start: the code of an error, or "ok", the region that it names as the nearest, and a suffix.
UNKNOWN = ("unavailable", "")


def refused(nearest: str) -> tuple[str, str]:
    return ("wrong_region", nearest)


def event(seq: int, kind: str, hash: str):
    return message("Event")(seq=seq, type=kind, hash=hash, data_json="{}")


class Script:
    """A server that gives prepared answers, and records the requests."""

    def __init__(self, starts=(), streams=()) -> None:
        self.starts, self.streams = list(starts), list(streams)
        self.keys: list[str] = []
        self.resumed: list[tuple[int, str]] = []

    async def start(self, request, context):
        self.keys.append(request.idempotency_key)
        code, nearest, *suffix = self.starts.pop(0)
        named = [("orchestra-nearest", nearest)] if nearest else []
        if code != "ok":
            await context.abort(grpc.StatusCode.UNAVAILABLE, code, (("orchestra-code", code), *named))
        await context.send_initial_metadata(named)
        return message("StartSessionResponse")(id="ses_1", key_suffix="".join(suffix))

    async def stream(self, request, context):
        self.resumed.append((request.from_seq, dict(context.invocation_metadata()).get("orchestra-after-hash", "")))
        for sent in self.streams.pop(0):
            yield sent
        if self.streams:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "the node was replaced")

    async def get(self, request, context):
        status, events = ("running", 1) if self.streams else ("completed", 2)
        return message("Session")(id=request.id, status=status, json=json.dumps({"events": events}))

    def regions(self) -> list[str]:
        return [key.split("/")[1] for key in self.keys]


class Scripted(unittest.IsolatedAsyncioTestCase):
    async def client(self, script: Script, *before: str) -> Client:
        def handler(kind, method, request):
            return kind(method, message(request).FromString, lambda response: response.SerializeToString())

        handlers = {
            "StartSession": handler(grpc.unary_unary_rpc_method_handler, script.start, "StartSessionRequest"),
            "GetSession": handler(grpc.unary_unary_rpc_method_handler, script.get, "GetSessionRequest"),
            "StreamEvents": handler(grpc.unary_stream_rpc_method_handler, script.stream, "StreamEventsRequest"),
        }
        server = grpc.aio.server(
            handlers=[grpc.method_handlers_generic_handler("orchestra.v1.SessionService", handlers)]
        )
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        self.addAsyncCleanup(server.stop, None)
        client = Client(*before, f"http://127.0.0.1:{port}")
        self.addAsyncCleanup(client.close)
        return client

    async def test_a_key_moves_only_while_no_attempt_can_have_started_a_session(self) -> None:
        ok = ("ok", "")
        # The answers, the regions in the keys, and the number of pauses.
        for answers, regions, pauses in [
            ([ok], [""], 0),
            ([refused("eu"), refused("us"), ok], ["", "eu", "us"], 0),
            ([UNKNOWN, refused("eu"), ok], ["", "", "eu"], 1),
            ([refused("eu"), UNKNOWN, refused("us"), ok], ["", "eu", "eu", "eu"], 2),
            ([refused("eu"), refused("eu"), refused(""), refused("us"), ok], ["", "eu", "eu", "eu", "us"], 2),
            ([refused("eu"), refused("us"), refused("eu"), ok], ["", "eu", "us", "eu"], 1),
        ]:
            with self.subTest(answers=answers):
                script = Script(answers)
                client = await self.client(script)
                with mock.patch.object(client, "_retry", wraps=client._retry) as paused:
                    self.assertEqual(await client.start("order"), "ses_1")
                self.assertEqual((script.regions(), paused.call_count), (regions, pauses))
                self.assertEqual(len({key.split("/")[2] for key in script.keys}), 1)

    async def test_later_starts_name_the_region_that_was_last_the_nearest(self) -> None:
        script = Script([refused("eu"), ("ok", "us"), UNKNOWN, refused("ap"), ("ok", ""), ("ok", "")])
        client = await self.client(script, f"http://{free_address()}")
        for _ in range(3):
            await client.start("order")
        self.assertEqual(script.regions(), ["", "eu", "us", "us", "us", "ap"])
        self.assertEqual(len({key.split("/")[2] for key in script.keys}), 3)

    async def test_keys_that_are_made_up_end_with_the_latest_suffix_and_keep_it(self) -> None:
        script = Script([("ok", "", "~a"), refused("eu"), ("ok", "", "~b"), ("ok", ""), ("ok", "")])
        client = await self.client(script)
        for options in [{}, {}, {"key": "order-1"}, {}]:
            await client.start("order", **options)
        self.assertEqual([key.partition("~")[2] for key in script.keys], ["", "a", "a", "", ""])
        self.assertEqual(script.keys[3], "order-1")

    async def test_a_key_of_the_user_never_changes(self) -> None:
        script = Script([refused("eu"), ("ok", "eu")])
        await (await self.client(script)).start("order", key="order-1")
        self.assertEqual(script.keys, ["order-1", "order-1"])

    async def test_events_begin_again_after_a_reset(self) -> None:
        first, lost = event(0, "session_started", "a"), event(1, "step_started", "b")
        rest = [[message("Event")(type="reset")], [first, event(1, "session_completed", "c")]]
        script = Script(streams=[[first, lost], *rest])
        seen = [(found.seq, found.type) async for found in (await self.client(script)).events("ses_1")]
        self.assertEqual(
            seen[1:], [(1, "step_started"), (-1, "reset"), (0, "session_started"), (1, "session_completed")]
        )
        self.assertEqual(script.resumed, [(0, ""), (2, "b"), (0, "")])


class Routers(unittest.TestCase):
    def serve(self, name: str, config: str, *command: str) -> None:
        Path(self.directory, f"{name}.toml").write_text(config)
        with Path(self.directory, "log").open("ab") as log:
            arguments = [os.environ["BINARY"], *command, "--config", f"{name}.toml"]
            process = subprocess.Popen(arguments, cwd=self.directory, stdout=log, stderr=log)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)

    def finds_all_regions(self, router: str) -> bool:
        """A node that has just started may answer so late that the other region seems 10 ms nearer."""
        try:
            with urllib.request.urlopen(f"http://{router}/v1/regions") as response:
                regions = json.load(response)["regions"]
                return all(region["acting"] and region["round_trip_ms"] < 8 for region in regions)
        except OSError:
            return False

    def test_a_start_without_a_key_stays_in_the_region_of_its_router(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = directory.name
        numbers, regions = {"eu": 1, "us": 2}, ""
        for name, number in numbers.items():
            http = free_address()
            addresses = f'http = "{http}"\ngrpc = "{free_address()}"\npeer = "{free_address()}"\n'
            self.serve(
                name, f'[node]\ndata_dir = "{name}"\nshards = 1\nregion = {number}\n{addresses}', "node", "--found"
            )
            regions += f'[regions.{name}]\nnumber = {number}\nurls = ["http://{http}"]\n'
        routers = {name: free_address() for name in numbers}
        for name, router in routers.items():
            self.serve(f"router-{name}", f'region = "{name}"\nlisten = "{router}"\n{regions}', "router")
        deadline = time.monotonic() + LIMIT
        while not all(self.finds_all_regions(router) for router in routers.values()):
            self.assertLess(time.monotonic(), deadline, Path(self.directory, "log").read_text())
            time.sleep(0.1)

        async def start(router: str) -> set[str]:
            async with Client(f"http://{router}") as client:
                # An id begins with the number of its region.
                return {(await client.start(queue="payments"))[:6] for _ in range(8)}

        for name, router in routers.items():
            self.assertEqual(asyncio.run(start(router)), {f"ses_0{numbers[name]}"})
