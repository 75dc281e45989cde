"""The classes of the protobuf messages, by name. `wire.pyi` has their fields."""

from .connection import message


def __getattr__(name: str) -> type:
    try:
        kind: type = message(name)
    except KeyError:
        raise AttributeError(name) from None
    globals()[name] = kind
    return kind
