"""Values as pieces of bytes, cut so that a value which has grown or was edited has mostly the same pieces as before.

A value is a sequence of frames. Lists and dicts near its top are opened, so a message is the same frame in every
checkpoint, and in the write that has added it. The serializer does the rest.
"""

from __future__ import annotations

import re
import struct
import zlib
from collections.abc import Iterable, Iterator
from typing import Any

from langgraph.checkpoint.serde.base import SerializerProtocol

# In Base64, this fits into a record even if it does not compress.
PIECE_BYTES_MAX = 46 << 10
_PIECE_BYTES_MIN = 256
_DEPTH_MAX = 3
# The lengths of a frame's type and of its data.
_HEAD = struct.Struct("<BI")
_LIST, _DICT, _END = "[", "{", "]"
# Places to cut a long frame: every 4 KiB on average, and every 16 KiB if it would otherwise take hundreds of records.
_CUT, _CUT_LARGE, _LARGE_BYTES = re.compile(rb"\x00[\x00-\x0f]"), re.compile(rb"\x00[\x00-\x03]"), 1 << 20
_MIXER = 0x9E3779B97F4A7C15F39CC0605CEDC835


def encode(serde: SerializerProtocol, value: object) -> Iterator[bytes]:
    short: list[bytes] = []
    for frame in _frames(serde, value, _DEPTH_MAX):
        is_short = len(frame) < _PIECE_BYTES_MIN
        if is_short:
            short.append(frame)
        # Where a run of short frames ends depends on their content, so an insertion changes only one piece.
        if short and (not is_short or zlib.crc32(frame) % 64 == 0 or len(short) == PIECE_BYTES_MAX // _PIECE_BYTES_MIN):
            yield b"".join(short)
            short = []
        if not is_short:
            yield from cut(frame)
    if short:
        yield b"".join(short)


def _frames(serde: SerializerProtocol, value: Any, depth: int) -> Iterator[bytes]:
    members: Iterable[object]
    if depth and type(value) is list and value and not isinstance(value[0], int | float):
        kind, members = _LIST, value
    elif depth and type(value) is dict and all(type(key) is str for key in value):
        kind, members = _DICT, [part for item in value.items() for part in item]
    else:
        yield _frame(*serde.dumps_typed(value))
        return
    yield _frame(kind)
    for member in members:
        yield from _frames(serde, member, depth - 1)
    yield _frame(_END)


def _frame(kind: str, data: bytes = b"") -> bytes:
    name = kind.encode()
    return _HEAD.pack(len(name), len(data)) + name + data


def cut(data: bytes) -> Iterator[bytes]:
    """Cuts where the content says, so that the pieces after an edit are the same as before."""
    # Each byte of the product depends on the 16 bytes before it: a rolling hash, without a loop in Python.
    hashes = (int.from_bytes(data, "little") * _MIXER).to_bytes(len(data) + 16, "little")
    pattern, start = _CUT if len(data) < _LARGE_BYTES else _CUT_LARGE, 0
    while start < len(data):
        found = pattern.search(hashes, start + 4 * _PIECE_BYTES_MIN, start + PIECE_BYTES_MAX)
        end = found.start() if found else start + PIECE_BYTES_MAX
        yield data[start:end]
        start = end


def decode(serde: SerializerProtocol, data: bytes) -> Any:
    top: list[Any] = []
    opened, end = [(_LIST, top)], 0
    while end < len(data):
        kind_len, data_len = _HEAD.unpack_from(data, end)
        start = end + _HEAD.size + kind_len
        kind, end = data[start - kind_len : start].decode(), start + data_len
        if kind in (_LIST, _DICT):
            opened.append((kind, []))
        elif kind == _END:
            kind, members = opened.pop()
            opened[-1][1].append(members if kind == _LIST else dict(zip(members[::2], members[1::2], strict=True)))
        else:
            opened[-1][1].append(serde.loads_typed((kind, data[start:end])))
    return top[0]
