"""Changes of objects, saved as JSON and made again to equal objects."""

import array
import copy
import itertools
import json
import random
import sqlite3
import threading
from collections import defaultdict, deque
from dataclasses import dataclass, field
from datetime import date
from functools import cached_property

import httpx
import pytest
from pydantic import BaseModel

from orchestra.adapters._snapshots import Encoder, Snapshot, Unsavable, apply


class Order(BaseModel):
    lines: list = []
    note: object = None


@dataclass(slots=True)
class Seat:
    note: object = None


class Plain:
    def __init__(self, **members):
        vars(self).update(members)

    @cached_property
    def pattern(self):
        return lambda: None


@dataclass
class Context:
    orders: list = field(default_factory=list)
    by_name: dict = field(default_factory=lambda: defaultdict(list))
    recent: deque = field(default_factory=lambda: deque(maxlen=3))
    tags: set = field(default_factory=set)
    note: object = None


def changes(root, change):
    before = Snapshot(root)
    change(root)
    encoder = Encoder(before, after := Snapshot(root))
    for one in before.changes(after):
        encoder.add(one)
    return json.loads(json.dumps(encoder.objects))


def shape(value, seen):
    """What is in a value, in which order, and which of its objects are the same."""
    if not isinstance(value, dict | list | deque | Order | Seat | Plain | Context):
        return value
    if id(value) in seen:
        return seen[id(value)][0]
    seen[id(value)] = len(seen), value
    if isinstance(value, list | deque):
        return [shape(member, seen) for member in value]
    members = {"note": value.note} if isinstance(value, Seat) else value if isinstance(value, dict) else vars(value)
    return type(value), [(key, shape(member, seen)) for key, member in members.items()]


def change_at_random(root, rng):
    shape(root, seen := {})
    known = [value for _, value in seen.values()]
    for _ in range(rng.randrange(5)):
        new = [None, 1, 1.0, True, "a", b"b", date(2030, 1, 2), (1, 2), [], {}, Order(), Seat([]), Plain(note={})]
        target, value, key = rng.choice(known), rng.choice(rng.choice([new, known])), rng.choice([1, "b", "c"])
        if isinstance(target, list | deque):
            if target and rng.random() < 0.3:
                del target[rng.randrange(len(target))]
            else:
                target.append(value)
        elif isinstance(target, dict):
            target.pop(rng.choice([1, "b", "c"]), None)
            target[key] = value
        else:
            target.note = value
        root.tags ^= {key}
        known += [value] if isinstance(value, dict | list | Order | Seat | Plain) else []


def test_saved_changes_make_the_same_objects():
    print("seed", seed := random.randrange(1 << 32))
    rng = random.Random(seed)
    for _ in range(30):
        live = Context()
        replayed = copy.deepcopy(live)
        for _ in range(15):
            apply(replayed, changes(live, lambda root: change_at_random(root, rng)), lambda _: False)
            assert shape(replayed, {}) == shape(live, {})


def test_what_is_saved_does_not_grow_with_what_was_there():
    saved = changes(Context(orders=[Order() for _ in range(100)]), lambda root: root.orders.append(7))
    assert saved == [{"at": ["orders"], "set": [[100, 7]], "drop": []}]


def test_the_use_of_a_client_is_no_change():
    def use(root):
        root.http.get("http://127.0.0.1/")
        root.db.execute("create table t (a)")
        root._lock, root._is_open = threading.Lock(), True
        assert root.pattern

    http = httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200)))
    root = Plain(http=http, db=sqlite3.connect(":memory:"), _lock=None, _is_open=False)
    assert not any(one["set"] or one["drop"] for one in changes(root, use))
    root.db.close()


@pytest.mark.parametrize(
    "change, path",
    [
        (lambda root: setattr(root, "lock", threading.Lock()), ("lock",)),
        (lambda root: root._tables.update(a=Seat(array.array("b"))), ("_tables", "a")),
        (lambda root: root.buffer.append(1), ("buffer",)),
        (lambda root: next(root.ids), ("ids",)),
    ],
)
def test_what_cannot_be_saved_is_named(change, path):
    with pytest.raises(Unsavable) as raised:
        changes(Plain(_tables={}, buffer=bytearray(), ids=itertools.count()), change)
    assert raised.value.path == path


def test_saved_data_creates_nothing_but_data():
    with pytest.raises(LookupError):
        apply([], [{"class": "threading:Thread", "set": []}], lambda _: False)
