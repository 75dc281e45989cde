"""Runs a framework as its manual sets it up: `frameworks.py NAME`. Only OPENAI_BASE_URL leads it to a node."""

import asyncio
import sys
from collections.abc import Callable, Coroutine
from typing import Any

from pydantic import BaseModel

# For a model of this name, frameworks add parameters of their own.
MODEL = "gpt-5.4"


class Weather(BaseModel):  # type: ignore[misc, unused-ignore]  # The linter may lack Pydantic.
    degrees: int


def weather(city: str) -> str:
    """Tells the weather in a city."""
    return f"rain in {city}"


def check(found: object, expected: object) -> None:
    assert found == expected, f"expected {expected!r}; found {found!r}"


async def openai_agents() -> None:
    from agents import Agent, Runner, function_tool

    plain = Agent(name="plain", instructions="Be brief.", model=MODEL)
    first = await Runner.run(plain, "one")
    check((first.final_output, first.context_wrapper.usage.total_tokens), ("echo: one", 18))
    second = await Runner.run(plain, [*first.to_input_list(), {"role": "user", "content": "openai_agents again"}])
    check(second.final_output, "echo: openai_agents again")
    check((await Runner.run(plain, "two", previous_response_id=first.last_response_id)).final_output, "echo: two")

    helper = plain.clone(tools=[function_tool(weather)])
    check((await Runner.run(helper, "Weather?")).final_output, "echo: rain in Oslo")
    streamed = Runner.run_streamed(helper, "Weather?")
    events = [event.data async for event in streamed.stream_events() if event.type == "raw_response_event"]
    text = "".join(event.delta for event in events if event.type == "response.output_text.delta")
    check((text, streamed.final_output), ("echo: rain in Oslo", "echo: rain in Oslo"))
    check((await Runner.run(plain.clone(output_type=Weather), "How cold?")).final_output, Weather(degrees=4))


async def pydantic_ai() -> None:
    from pydantic_ai import Agent, Embedder, NativeOutput

    for model in (f"openai:{MODEL}", f"openai-chat:{MODEL}"):
        plain = Agent(model, instructions="Be brief.")
        first = await plain.run("one")
        check((first.output, first.response.usage.total_tokens), ("echo: one", 18))
        second = await plain.run("pydantic_ai again", message_history=first.all_messages())
        check(second.output, "echo: pydantic_ai again")

        helper = Agent(model, tools=[weather])
        check((await helper.run("Weather?")).output, "echo: rain in Oslo")
        async with helper.run_stream("Weather?") as streamed:
            check("".join([text async for text in streamed.stream_text(delta=True)]), "echo: rain in Oslo")
        for output in (Weather, NativeOutput(Weather)):
            check((await Agent(model, output_type=output).run("How cold?")).output, Weather(degrees=4))
    check((await Embedder("openai:vectors").embed_query("abc")).embeddings[0][0], 3)


async def langchain() -> None:
    from langchain.agents import create_agent
    from langchain_openai import ChatOpenAI, OpenAIEmbeddings

    for model in (ChatOpenAI(model=MODEL), ChatOpenAI(model=MODEL, use_responses_api=True)):
        opening = [("system", "Be brief."), ("user", "one")]
        first = model.invoke(opening)
        check((first.text, first.usage_metadata["total_tokens"]), ("echo: one", 18))
        check(model.invoke([*opening, first, ("user", "langchain again")]).text, "echo: langchain again")

        helper, question = create_agent(model, [weather]), {"messages": [("user", "Weather?")]}
        check(helper.invoke(question)["messages"][-1].text, "echo: rain in Oslo")
        chunks = [chunk for chunk, _ in helper.stream(question, stream_mode="messages") if chunk.type != "tool"]
        check("".join(chunk.text for chunk in chunks), "echo: rain in Oslo")
        check(model.with_structured_output(Weather).invoke("How cold?"), Weather(degrees=4))
    # It sends token numbers, and asks apart for the vector of an empty text. The vendor's are the texts' lengths.
    vectors = OpenAIEmbeddings(model="vectors").embed_documents(["Grüße, 世界", "abc", ""])
    check([vector[0] for vector in vectors], [9, 3, 1])


FRAMEWORKS: dict[str, Callable[[], Coroutine[Any, Any, None]]] = {
    run.__name__: run for run in (openai_agents, pydantic_ai, langchain)
}

if __name__ == "__main__":
    asyncio.run(FRAMEWORKS[sys.argv[1]]())
