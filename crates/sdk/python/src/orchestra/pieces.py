"""Long messages of workers, in pieces. One message of many megabytes would look like silence while it travels."""

from __future__ import annotations

from collections.abc import Iterator

from . import wire
from .values import VALUE_BYTES_MAX

_PIECE_BYTES_MAX = 1 << 20
# A value at its limit, and what is sent with it.
_JOINED_BYTES_MAX = VALUE_BYTES_MAX + (2 << 20)


def split(encoded: bytes) -> Iterator[bytes]:
    """What to send for an encoded `FromWorker`: itself, or its pieces."""
    if len(encoded) <= _PIECE_BYTES_MAX:
        yield encoded
        return
    for start in range(0, len(encoded), _PIECE_BYTES_MAX):
        piece = {"data": encoded[start : start + _PIECE_BYTES_MAX], "total": len(encoded)}
        yield wire.FromWorker(piece=piece).SerializeToString()


class Joiner:
    """Joins the pieces that arrive on one connection."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self._size = 0

    def join(self, received: wire.ToWorker) -> wire.ToWorker:
        """The message to handle for one that has arrived. It is empty while pieces are missing."""
        if not received.HasField("piece"):
            return received
        self._pieces.append(received.piece.data)
        self._size += len(self._pieces[-1])
        total = received.piece.total
        if not self._size <= total <= _JOINED_BYTES_MAX:
            raise ConnectionError(f"got {self._size} of {total} bytes; a message may have at most {_JOINED_BYTES_MAX}")
        if self._size < total:
            return wire.ToWorker()
        encoded, self._pieces, self._size = b"".join(self._pieces), [], 0
        return wire.ToWorker.FromString(encoded)
