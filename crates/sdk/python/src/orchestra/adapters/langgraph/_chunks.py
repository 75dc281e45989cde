"""Bytes of any length in the records of a namespace, where equal pieces exist once.

A *chunk* is a record under the digest of its content. A *reference* is a depth and a few bytes: at depth 0 the data
itself, and otherwise the digests of the chunks that together are the bytes of the next lower depth. So the list of a
long conversation's chunks is shared between checkpoints too.
"""

from __future__ import annotations

import base64
import hashlib
import threading
import zlib
from collections import OrderedDict
from collections.abc import Iterable, Iterator

from ...connection import Error
from ...types import NewRecord
from ._records import Records, each

PREFIX = "d/"
_DIGEST_BYTES = 16
_REFERENCE_BYTES_MAX = 256
# A chunk of digests has this many on average, and at most four times as many.
_FAN_OUT = 16
_CACHE_BYTES_MAX = 64 << 20


def digest(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=_DIGEST_BYTES).digest()


def to_text(data: bytes) -> str:
    return base64.b64encode(zlib.compress(data, 1)).decode()


def from_text(text: str) -> bytes:
    return zlib.decompress(base64.b64decode(text))


class Cache:
    """The content of recent chunks. It never says whether one is stored: another process may have deleted it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._chunks: OrderedDict[bytes, bytes] = OrderedDict()
        self._bytes = 0

    def get(self, name: bytes) -> bytes | None:
        with self._lock:
            if name in self._chunks:
                self._chunks.move_to_end(name)
            return self._chunks.get(name)

    def add(self, name: bytes, chunk: bytes) -> None:
        with self._lock:
            self._bytes += len(chunk) - len(self._chunks.pop(name, b""))
            self._chunks[name] = chunk
            while self._bytes > _CACHE_BYTES_MAX:
                self._bytes -= len(self._chunks.popitem(last=False)[1])


class Chunks:
    """The chunks of one namespace, during one operation."""

    def __init__(self, records: Records, cache: Cache) -> None:
        self._records = records
        self._cache = cache
        self.unwritten: dict[bytes, bytes] = {}

    def add(self, pieces: Iterable[bytes], inline_max: int = _REFERENCE_BYTES_MAX) -> bytes:
        """Returns the reference to some data, which is valid once `unwritten` is stored."""
        pieces, depth = list(pieces), 0
        while sum(map(len, pieces)) > inline_max:
            names = [digest(piece) for piece in pieces]
            self.unwritten.update(zip(names, pieces, strict=True))
            pieces, depth = list(_grouped(names)), depth + 1
        return bytes([depth]) + b"".join(pieces)

    def to_records(self, stored: set[bytes]) -> Iterator[NewRecord]:
        for name, chunk in self.unwritten.items():
            if name not in stored:
                self._cache.add(name, chunk)
                yield NewRecord(key=PREFIX + name.hex(), content=to_text(chunk))

    async def read(self, reference: bytes) -> bytes:
        data = reference[1:]
        for _ in range(reference[0]):
            data = await self._join(_split(data))
        return data

    async def reachable(self, references: Iterable[bytes]) -> set[bytes]:
        """The digests of all chunks that some references need."""
        names: set[bytes] = set()
        for reference in references:
            data = reference[1:]
            for depth in range(reference[0], 0, -1):
                names.update(level := _split(data))
                data = await self._join(level) if depth > 1 else b""
        return names

    async def _join(self, names: list[bytes]) -> bytes:
        chunks = {name: self._cache.get(name) or b"" for name in names}
        missing = [name for name, chunk in chunks.items() if not chunk]
        chunks.update(zip(missing, await each(self._fetch, missing), strict=True))
        return b"".join(chunks[name] for name in names)

    async def _fetch(self, name: bytes) -> bytes:
        record = await self._records.get(PREFIX + name.hex())
        if record is None:
            text = f"a checkpoint needs the record {PREFIX}{name.hex()} of {self._records.name}, which has been deleted"
            raise Error("not_found", text)
        self._cache.add(name, chunk := from_text(record.content))
        return chunk


def _grouped(names: list[bytes]) -> Iterator[bytes]:
    """Groups of at least two digests, which end where their content says."""
    start = 0
    for end, name in enumerate(names, 1):
        if end == len(names) or end - start == 4 * _FAN_OUT or (end - start > 1 and name[0] % _FAN_OUT == 0):
            yield b"".join(names[start:end])
            start = end


def _split(digests: bytes) -> list[bytes]:
    return [digests[start : start + _DIGEST_BYTES] for start in range(0, len(digests), _DIGEST_BYTES)]
