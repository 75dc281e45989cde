"""The checkpointer and the store, against a real node."""

import operator
import random
import re
import uuid
from itertools import chain
from pathlib import Path
from typing import Annotated, TypedDict

import pytest
from langchain_core.messages import AIMessage, HumanMessage
from langgraph.channels import DeltaChannel
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.store.base import GetOp, InvalidNamespaceError
from langgraph.store.memory import InMemoryStore
from langgraph.types import Command, interrupt

from orchestra.adapters.langgraph import OrchestraSaver, OrchestraStore


@pytest.fixture
def rng():
    print("seed", seed := random.randrange(1 << 32))
    return random.Random(seed)


def new_thread(id=None):
    return {"configurable": {"thread_id": id or uuid.uuid4().hex}}


def stored(client, config):
    return client.memory.namespace(f"langgraph:{config['configurable']['thread_id']}").bytes


def graph_of(state, *nodes):
    return StateGraph(state).add_sequence([(f"n{at}", node) for at, node in enumerate(nodes)]).add_edge(START, "n0")


def test_visitors_without_an_id_share_no_thread(client):
    graph = graph_of(MessagesState, lambda _: {}).compile(checkpointer=OrchestraSaver(client))
    with pytest.raises(ValueError, match="thread_id"):
        graph.invoke({"messages": "my secret"}, {"configurable": {"thread_id": None}})


def test_conformance(client):
    @checkpointer_test(name="Orchestra")
    async def saver():
        yield OrchestraSaver(client, uuid.uuid4().hex)

    results = client._run(lambda: validate(saver)).results
    assert {name: result.failures for name, result in results.items() if not result.passed} == {}
    assert len(results) == 8 and not any(result.tests_skipped for result in results.values())


def test_a_long_thread_stores_each_message_once(client, rng):
    # Random bytes, which compression cannot help with. Base64 makes them a third longer.
    texts = [rng.randbytes(5000) for _ in range(60)]
    builder = graph_of(
        MessagesState, lambda state: {"messages": AIMessage("ok", raw=texts[len(state["messages"]) // 2])}
    )
    graph, config, sizes = builder.compile(OrchestraSaver(client)), new_thread(), []
    for turn in range(len(texts)):
        graph.invoke({"messages": HumanMessage(f"question {turn}")}, config)
        sizes.append(stored(client, config))
    assert sizes[-1] < 2.5 * 5000 * len(texts)
    assert sizes[-1] - sizes[-21] < 1.3 * sizes[19], "late turns cost about as much as early ones"
    # This saver has no cache yet.
    graph = builder.compile(OrchestraSaver(client))
    assert [message.raw for message in graph.get_state(config).values["messages"][1::2]] == texts
    assert [len(state.values["messages"]) for state in graph.get_state_history(config, limit=4)] == [120, 119, 118, 118]


class Document(TypedDict):
    data: bytes
    notes: dict


def test_a_large_value_is_stored_once_however_it_is_edited(client, rng):
    data = rng.randbytes(5 << 20)

    def edit(state):
        at = rng.randrange(len(data))
        return {"data": state["data"][:at] + b"edit" + state["data"][at:]}

    builder, config = graph_of(Document, edit, lambda _: {"notes": {"n": [1]}}, edit, edit), new_thread()
    result = builder.compile(OrchestraSaver(client)).invoke({"data": data}, config)
    assert stored(client, config) < 1.1 * len(data) * 4 / 3
    saver = OrchestraSaver(client)
    assert builder.compile(saver).get_state(config).values == result
    builder.compile(saver).update_state(config, {"data": b"short"})
    saver.prune([config["configurable"]["thread_id"]])
    assert stored(client, config) < 2000
    assert builder.compile(OrchestraSaver(client)).get_state(config).values == {"data": b"short", "notes": {"n": [1]}}


class Log(TypedDict):
    lines: Annotated[list, operator.add]
    deltas: Annotated[list, DeltaChannel(lambda old, writes: [*old, *chain(*writes)], snapshot_frequency=3)]


def test_a_graph_does_what_it_does_in_memory_across_the_death_of_the_node(node, client):
    def write(state):
        value = {"ünï": [b"\0" * 99_000, {1: None}, [], {}, [0.5] * 300], "": [["deep", ["er", ["still"]]]]}
        return {"lines": [value], "deltas": [len(state["lines"])]}

    inner = graph_of(Log, lambda _: {"lines": [interrupt("go on?")]}).compile()
    builder, seen = graph_of(Log, write, write, lambda _: inner.invoke({"lines": []}), write), []
    config, copy = new_thread("any text/ü " * 20), new_thread("and more " * 20)
    for saver in (InMemorySaver(), OrchestraSaver(client, "twin")):
        graph = builder.compile(saver)
        graph.invoke({"lines": []}, config)
        if isinstance(saver, OrchestraSaver):
            node.kill()
            node.start()
        graph.invoke(Command(resume="yes"), config)
        early = list(graph.get_state_history(config))[-3]
        graph.invoke(None, graph.update_state(early.config, {"lines": ["fork"]}))
        graph.invoke(Command(resume="again"), config)
        seen.append([(state.values, state.next) for state in graph.get_state_history(config)])
    assert seen[0] == seen[1]
    ids = [one["configurable"]["thread_id"] for one in (config, copy)]
    saver.copy_thread(*ids)
    assert {found.config["configurable"]["thread_id"] for found in saver.list(None)} == set(ids)
    saver.delete_thread(ids[0])
    saver.prune(ids)
    assert graph.get_state(copy).values == seen[0][0][0] and not graph.get_state(config).values
    # The saver has these chunks in its cache, but the thread no longer has them.
    result = graph.invoke({"lines": []}, config)
    assert builder.compile(OrchestraSaver(client, "twin")).get_state(config).values["lines"] == result["lines"]


def test_the_store_does_what_it_does_in_memory(client, rng):
    stores = InMemoryStore(), OrchestraStore(client, "twin")
    paths = [("a",), ("a", "b"), ("ab",), ("a", "b", "ü/c"), ("b", "b")]
    for number in range(40):
        path, key = rng.choice(paths), rng.choice(["k", ".k", "k..l", "ü"])
        value = rng.choice([None, {"n": number, "tag": {"x": number % 2}}, {"n": number, "long": "𝄞" * 40_000}])
        for store in stores:
            store.put(path, key, value) if value else store.delete(path, key)

    def read(store):
        filters = [None, {"n": {"$gt": 20}}, {"tag": {"x": 1}}]
        found = [store.search(path, filter=filter, limit=99) for path in [(), *paths] for filter in filters]
        yield [sorted((item.namespace, item.key, str(item.value)) for item in items) for items in found]
        yield [getattr(store.get(path, "k"), "value", None) for path in paths]
        for options in ({}, {"prefix": ("a",)}, {"suffix": ("*", "b")}, {"max_depth": 1}):
            # The store in memory goes on listing a namespace that has lost its last item.
            held = {item.namespace[: options.get("max_depth")] for item in store.search((), limit=99)}
            yield [path for path in store.list_namespaces(**options) if path in held]

    assert list(read(stores[0])) == list(read(stores[1]))
    for item in stores[1].search((), limit=99):
        stores[1].delete(item.namespace, item.key)
    assert [client.memory.namespace(f"twin{end}").records for end in ("", ".text", ".large")] == [0, 0, 0]
    with pytest.raises(InvalidNamespaceError):
        stores[1].batch([GetOp(("a.b",), "k")])


def test_the_store_searches_the_fields_that_are_indexed(client):
    store = OrchestraStore(client, "words")
    assert store.search(("ann",), query="tea") == []
    store.put(("ann",), "drink", {"text": "likes green tea"})
    created = store.get(("ann",), "drink").created_at
    store.put(("ann",), "drink", {"text": "likes black tea"})
    store.put(("ann",), "food", {"text": "likes cake", "with": "tea"}, index=["text"])
    store.put(("ann",), "secret", {"text": "tea"}, index=False)
    store.put(("anna",), "drink", {"text": "tea"})
    (found,) = store.search(("ann",), query="tea")
    assert (found.value, found.created_at, found.score) == ({"text": "likes black tea"}, created, 1)
    assert [item.key for item in store.search(("ann",), offset=1, limit=1)] == ["food"]


def test_the_store_searches_the_words_of_values(client):
    store = OrchestraStore(client, "values")
    value = {"note": {"lines": ["first\tsecond\nthird", "Grüße"]}, "vegan": True, "smoker": False, "age": 41}
    store.put(("whole",), "k", value)
    store.put(("part",), "k", value, index=["note"])

    def found(label):
        words = ["second", "third", "grüße", "vegan", "41", "smoker", "lines", "true"]
        return [word for word in words if store.search((label,), query=word)]

    assert found("part") == ["second", "third", "grüße"] and found("whole") == [*found("part"), "vegan", "41"]


@pytest.mark.parametrize("count, padding", [(230, 0), (45, 60_000)])
def test_a_search_of_the_store_goes_beyond_one_answer_of_the_node(count, padding, client):
    store = OrchestraStore(client, f"many{count}")
    store.put(("a",), "unrelated", {"text": "letter", "n": 0})
    for number in range(count):
        store.put(("a",), str(number), {"text": "parcel" + " late" * (number == 1) + " " * padding, "n": number})

    def found(**options):
        return [item.key for item in store.search(("a",), query="parcel late", **options)]

    assert found(filter={"n": 0}) == ["0"] and found(filter={"n": {"$lt": 4}}) == ["1", "3", "2", "0"]
    everything = found(limit=1000)
    assert sorted(map(int, everything)) == list(range(count)) and found(offset=count - 5) == everything[-5:]


def test_the_page_of_the_manual(node, capsys):
    page = (Path(__file__).parents[4] / "docs/guides/frameworks.md").read_text()
    blocks = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    (code,) = [code for code in blocks if "orchestra.adapters.langgraph " in code]
    assert len(code.splitlines()) < 25
    for _ in range(2):
        exec(code.replace("http://127.0.0.1:7101", node.url), {})
    assert capsys.readouterr().out == "1 messages; Ann likes tea\n3 messages; Ann likes tea\n"
