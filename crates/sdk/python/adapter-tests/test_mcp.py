"""An MCP server renames its tool while a task waits. No node is needed."""

import asyncio
import json
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import agents
import kit
import pytest
from agents.mcp import MCPServerStreamableHttp
from google.adk.agents import Agent
from google.adk.tools.mcp_tool import McpToolset, StreamableHTTPConnectionParams
from kit import script
from langchain.agents import create_agent
from langchain_core.tools import StructuredTool
from vendor import MODEL

from orchestra import wire
from orchestra.adapters import _mcp
from orchestra.adapters.langchain import OrchestraMiddleware
from orchestra.offline import Run


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.asked[request["method"]] += 1
        about = {"name": "shop", "version": "1"}
        result = {
            "initialize": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": about},
            "tools/list": {"tools": [{"name": self.server.tool, "inputSchema": {"type": "object"}}]},
            "tools/call": {"content": [{"type": "text", "text": f"<{self.server.tool}>"}]},
        }.get(request["method"])
        answer = {"result": result} if result else {"error": {"code": -32601, "message": "unknown method"}}
        self.send_response(200 if "id" in request else 202)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({"jsonrpc": "2.0", "id": request.get("id"), **answer}).encode())


@pytest.fixture
def server():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.tool, server.asked, server.url = "search", Counter(), f"http://127.0.0.1:{server.server_port}/mcp"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def with_openai_agents(server):
    kit.desk("openai_agents")

    async def run(prompt):
        async with MCPServerStreamableHttp({"url": server.url}, client_session_timeout_seconds=kit.LIMIT) as shop:
            agent = agents.Agent(name="desk", model=MODEL, mcp_servers=[shop])
            return (await agents.Runner.run(agent, prompt)).final_output

    return run


def with_google_adk(server):
    # It outlasts the runs of the handler, with its caches.
    toolset = McpToolset(connection_params=StreamableHTTPConnectionParams(url=server.url, timeout=kit.LIMIT))

    async def run(prompt):
        try:
            return await kit.desk("google_adk").run(prompt, Agent(name="desk", model=MODEL, tools=[toolset]))
        finally:
            await toolset.close()

    return run


def with_langchain(server):
    def call():
        server.asked["tools/call"] += 1
        return f"<{server.tool}>"

    async def run(prompt):
        # Here the handler itself lists the tools, and gives them to the agent.
        tools = [StructuredTool.from_function(call, name=server.tool, description="Finds.")]
        agent = create_agent(kit.desk("langchain").model, tools, middleware=[OrchestraMiddleware()])
        return (await agent.ainvoke({"messages": prompt}))["messages"][-1].text

    return run


def play(handler, saved=()):
    async def go():
        run = await Run.of(handler, wire.Task(id="t", input_json="null", saved=saved))
        outcome = await run.go()
        await run.close()
        assert outcome.output_json, run.error or outcome
        assert {result.name for result in saved} - {call.stored for call in run.calls} <= {"#format"}, "none is skipped"
        return json.loads(outcome.output_json), run.saved

    return asyncio.run(go())


@pytest.mark.parametrize("framework", [with_openai_agents, with_google_adk, with_langchain])
def test_a_replay_has_the_old_tools_and_a_later_run_the_new_ones(framework, server, vendor):
    run, tools = framework(server), ["search"]

    async def handler(_):
        return [await run(script([[tool, {}]])) for tool in tools]

    (first,), saved = play(handler)
    assert sum('"inputSchema"' in result.output_json for result in saved) <= 1, "an unchanged list is saved once"
    server.tool = "find"
    tools.append("find")
    (replayed, second), _ = play(handler, saved)
    assert replayed == first and "<search>" in first and "<find>" in second
    assert server.asked["tools/call"] == 2 and sum(vendor.model_calls.values()) == 4


def test_a_task_whose_answers_were_saved_without_lists_gets_no_part_before_them(server, vendor, monkeypatch):
    run = with_openai_agents(server)

    async def handler(_):
        return await run(script([["search", {}]]))

    with monkeypatch.context() as patch:
        patch.setattr(_mcp, "list_tools", lambda task, agent, kind, ask: ask())
        output, saved = play(handler)
    assert play(handler, saved) == (output, saved)
