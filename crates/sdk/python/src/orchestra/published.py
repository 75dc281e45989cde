"""Values that a handler publishes. They are saved as results that nobody asks for, and so need no name in a replay."""

from __future__ import annotations

import json
import re
import uuid
from itertools import islice

from .pump import Pump
from .values import SMALL_BYTES_MAX, small_json

PREFIX = "#set#/"
_NAME = re.compile(r"[\w.:-]{1,64}", re.ASCII)


def checked(name: str, value: object) -> str:
    """The JSON text of a value that may be published under a name."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise ValueError(f"expected 1 to 64 letters, digits and `_.:-` as the name, got {name!r:.200}")
    if not (text := small_json(value, takes_objects=True)):
        raise ValueError(f"{name}: expected JSON of at most {SMALL_BYTES_MAX} bytes, got {value!r:.200}")
    return text


class Publisher:
    def __init__(self, pump: Pump) -> None:
        self._pump = pump
        self._indexed = 0
        # For each name, its last value, and the position of that if another run has saved it.
        self._last: dict[str, tuple[str, int]] = {}

    def set(self, name: str, text: str) -> None:
        pump, root = self._pump, self._pump.root
        if pump.is_closed or pump.outcome:
            return
        for record in islice(pump.journal.within(PREFIX), self._indexed, None):
            self._last[record.saved.name.partition(":")[2]] = record.saved.output_json, record.position
            self._indexed += 1
        before, position = self._last.get(name, ("", -1))
        # An earlier run has come this far, and further. Clients must not see its older values again.
        is_replayed = position > root.reached and bool(root.claims or root.next_expected())
        if is_replayed or (before and _canonical(before) == _canonical(text)):
            return
        self._last[name] = text, -1
        part = {"kind": "published", "input_json": json.dumps(name)}
        pump.saver.note_latest({"name": f"{PREFIX}{uuid.uuid4().hex}:{name}", "output_json": text, "part": part})
        pump.wake()


def _canonical(text: str) -> str:
    """A node writes a value anew."""
    return json.dumps(json.loads(text))
