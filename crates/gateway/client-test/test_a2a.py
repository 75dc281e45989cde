"""The official client of A2A against two regions behind a router."""

import json
import unittest
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from uuid import uuid4

import httpx
from a2a import types
from a2a.client import Client, ClientConfig, create_client
from a2a.helpers.proto_helpers import get_data_parts, new_data_part
from harness import LIMIT, free_address, wait_until
from test_clients import ADMIN, CONFIG, Nodes, api
from vendor import Vendor

WORKFLOWS: list[dict[str, Any]] = [
    {
        "name": "chat",
        "inputs": {"user": {"type": "string"}, "text": {"type": "string"}},
        "conversation": {"name": "{{ input.user }}"},
        "steps": [{"id": "a", "agent": {"role": "default", "conversation": True, "prompt": "{{ input.text }}"}}],
    },
    {"name": "pay", "steps": [{"id": "a", "value": "input"}, {"id": "b", "wait": {"approval": "a"}}]},
    {"name": "nap", "steps": [{"id": "a", "wait": {"for": "1h"}}]},
    {"name": "copy", "inputs": {"file": {"type": "object"}}, "steps": [{"id": "a", "value": "input.file"}]},
]


def message(part: types.Part, **fields: str) -> types.SendMessageRequest:
    sent = types.Message(message_id=str(uuid4()), role=types.Role.ROLE_USER, parts=[part], **fields)
    return types.SendMessageRequest(message=sent)


async def send(client: Client, request: types.SendMessageRequest) -> list[types.StreamResponse]:
    return [event async for event in client.send_message(request)]


class Agents(Nodes, unittest.IsolatedAsyncioTestCase):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.vendor, address = Vendor(), free_address()
        cls.addClassCleanup(cls.vendor.server_close)
        lines = ['region = "eu"', f'listen = "{address}"']
        for number, region in enumerate(("eu", "us"), 1):
            config = CONFIG.format(url=cls.vendor.url).replace("region = 1", f"region = {number}")
            _, url = cls.start_node(region, config, free_address(), "--found")
            lines.append(f"regions.{region} = {{ number = {number}, urls = {json.dumps([url])} }}")
        cls.url = f"http://{address}"
        cls.start("router", "\n".join(lines), "router").until_answers(f"{cls.url}/health/ready")
        for region in ("eu", "us"):
            headers = {"orchestra-region": region}
            wait_until(region, lambda headers=headers: api(cls.url, "GET", "/v1/sessions", headers=headers)[0] == 200)
        for workflow in WORKFLOWS:
            status, answer = api(cls.url, "POST", "/v1/workflows", {**workflow, "expose": "a2a"})
            assert status < 300, answer

    @asynccontextmanager
    async def agent(self, name: str, region: str = "", **config: bool) -> AsyncIterator[Client]:
        headers = {"authorization": f"Bearer {ADMIN}"} | ({"orchestra-region": region} if region else {})
        async with httpx.AsyncClient(headers=headers, timeout=LIMIT, trust_env=False) as http:
            yield await create_client(f"{self.url}/a2a/{name}/", ClientConfig(httpx_client=http, **config))

    def test_the_card_names_the_router(self) -> None:
        _, card = api(self.url, "GET", "/a2a/chat/.well-known/agent-card.json")
        self.assertEqual(card["supportedInterfaces"][0]["url"], f"{self.url}/a2a/chat")

    async def test_an_answer_is_streamed_and_a_context_is_a_conversation(self) -> None:
        async with self.agent("chat") as client:
            events, text = [], ""
            async for event in client.send_message(message(types.Part(text="hold on"))):
                events.append(event)
                if event.HasField("artifact_update"):
                    # The vendor goes on only now, so the first chunk has come before the end.
                    self.vendor.released.set()
                    update = event.artifact_update
                    text = (text if update.append else "") + update.artifact.parts[0].text
            self.assertEqual(text, "echo: hold on")
            self.assertGreater(sum(event.HasField("artifact_update") for event in events), 1)
            self.assertEqual(events[-1].status_update.status.state, types.TaskState.TASK_STATE_COMPLETED)
            await send(client, message(types.Part(text="and then"), context_id=events[0].task.context_id))
        self.assertIn("echo: hold on", [said["content"] for said in self.vendor.asked("and then")[0]["messages"]])

    async def test_an_approval_is_input_that_is_required(self) -> None:
        async with self.agent("pay", region="us") as client:
            asked = (await send(client, message(new_data_part({"amount": 900}))))[-1].status_update
        self.assertEqual(asked.status.state, types.TaskState.TASK_STATE_INPUT_REQUIRED)
        [shown] = get_data_parts(asked.status.message.parts)
        self.assertEqual(shown["value"], {"amount": 900})
        decision = new_data_part({"approval": shown["approval"], "decision": "approve"})
        async with self.agent("pay", streaming=False) as client:
            with self.assertRaises(types.InvalidParamsError):
                await send(client, message(types.Part(text="yes"), task_id=asked.task_id))
            [done] = await send(client, message(decision, task_id=asked.task_id))
        self.assertEqual(get_data_parts(done.task.artifacts[0].parts), [{"amount": 900}])

    async def test_a_file_goes_both_ways_and_a_repeated_message_finds_its_task(self) -> None:
        file = types.Part(raw=bytes(range(256)) * 20_000, media_type="image/png", filename="a.png")
        request = message(file)
        async with self.agent("copy", streaming=False) as client:
            [first], [second] = await send(client, request), await send(client, request)
        self.assertTrue(first.task.artifacts[0].parts[0] == file)
        self.assertEqual(first.task.id, second.task.id)

    async def test_tasks_of_all_regions_are_listed_and_canceled(self) -> None:
        ids = []
        for region in ("eu", "us"):
            async with self.agent("nap", region=region, streaming=False, polling=True) as client:
                [started] = await send(client, message(types.Part(text="Sleep.")))
                ids.append(started.task.id)
        async with self.agent("nap") as client:
            first = await client.list_tasks(types.ListTasksRequest(page_size=1))
            self.assertEqual((len(first.tasks), first.total_size), (1, 2))
            self.assertTrue(first.next_page_token)
            both = await client.list_tasks(types.ListTasksRequest())
            self.assertCountEqual([task.id for task in both.tasks], ids)
            states = []
            async for event in client.subscribe(types.SubscribeToTaskRequest(id=ids[1])):
                if event.HasField("task"):
                    await client.cancel_task(types.CancelTaskRequest(id=ids[1]))
                else:
                    states.append(event.status_update.status.state)
            self.assertEqual(states[-1], types.TaskState.TASK_STATE_CANCELED)
            with self.assertRaises(types.TaskNotCancelableError):
                await client.cancel_task(types.CancelTaskRequest(id=ids[1]))
            with self.assertRaises(types.TaskNotFoundError):
                await client.get_task(types.GetTaskRequest(id="none"))
