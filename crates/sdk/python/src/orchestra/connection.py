"""Connections to the nodes of a cluster, and the messages that they exchange."""

from __future__ import annotations

import functools
import os
import ssl
import weakref
from importlib import resources
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import urlsplit

import grpc
import grpc.aio
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from .tokens import Token, TokenSource

# gRPC would restart its threads in every forked child, and they crash there now and then, even if the child has no use
# for gRPC. It reads this when it opens its first channel.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

# Interval of keepalive pings, and how long each may go unanswered before the connection is closed, in milliseconds.
_KEEPALIVE_MS = 3000
# The largest message that a node sends is a whole call of a model, which may have several large values.
_MESSAGE_BYTES_MAX = 1 << 30


# Where Debian and Red Hat keep the authorities that they trust.
_AUTHORITIES = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")


# The open channels of all clients and workers.
_channels: weakref.WeakSet[grpc.aio.Channel] = weakref.WeakSet()
_is_forked = False


def _note_fork() -> None:
    global _is_forked
    _is_forked = _is_forked or bool(_channels)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_note_fork)


def check_process() -> None:
    """Refuses to use gRPC without its threads, which stay behind at a fork. Calls would never end."""
    if _is_forked:
        raise RuntimeError(
            "this process was forked while its parent had a connection to the cluster, and gRPC cannot work in it: "
            'use multiprocessing.get_context("spawn"), or close all clients before the fork'
        )


async def close(channel: grpc.aio.Channel) -> None:
    """Closes a channel that `Connector.open` has returned."""
    _channels.discard(channel)
    if not _is_forked:
        await channel.close()


class Error(Exception):
    """The cluster refused a request, or could not be reached.

    `code` is stable, such as `not_found`. For each code of the API, `orchestra.errors` has a subclass.
    """

    code: str
    _by_code: ClassVar[dict[str, type[Error]]] = {}

    def __init_subclass__(cls) -> None:
        if cls.__module__ == f"{__package__}.errors":
            cls._by_code[cls.code] = cls

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        """Like `OSError`, this chooses the subclass by the code."""
        return super().__new__(cls._by_code.get(args[0], cls) if cls is Error and args else cls, *args)

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code

    def __reduce__(self) -> tuple[Any, ...]:
        return Error.__new__, (type(self), *self.args), vars(self)


def _load() -> descriptor_pool.DescriptorPool:
    """The messages of `/proto`. Loaded at run time, so that any release of protobuf will do."""
    pool = descriptor_pool.DescriptorPool()
    files = descriptor_pb2.FileDescriptorSet.FromString(resources.files(__package__).joinpath("api.bin").read_bytes())
    for file in files.file:
        pool.Add(file)
    return pool


_POOL = _load()


_METHODS = {
    method.name: method
    for service in ("SessionService", "MemoryService", "ScheduleService")
    for method in _POOL.FindServiceByName(f"orchestra.v1.{service}").methods
}


def bind(channel: grpc.aio.Channel, name: str) -> Any:
    """What calls a method of the API that takes a single request."""
    method = _METHODS[name]
    return (channel.unary_stream if method.server_streaming else channel.unary_unary)(
        f"/{method.containing_service.full_name}/{name}",
        request_serializer=lambda request: request.SerializeToString(),
        response_deserializer=message(method.output_type.name).FromString,
    )


@functools.cache
def message(name: str) -> Any:
    """The class of a message of the API."""
    return message_factory.GetMessageClass(_POOL.FindMessageTypeByName(f"orchestra.v1.{name}"))


class Connector:
    """Opens connections with the settings that all nodes of a cluster share."""

    def __init__(self, token: Token | None, ca: bytes | None, region: str | None = "") -> None:
        self.tokens = TokenSource(token)
        if ca is None and (path := os.environ.get("ORCHESTRA_CA")):
            with open(path, "rb") as file:
                ca = file.read()
        self._ca = ca
        if region is None:
            region = os.environ.get("ORCHESTRA_REGION", "")
        self._region = [("orchestra-region", region)] if region else []

    @property
    def metadata(self) -> list[tuple[str, str]]:
        """The headers of a call, with the token that was last got."""
        token = self.tokens.current
        return [("authorization", f"Bearer {token}"), *self._region] if token else self._region

    def open(self, url: str) -> grpc.aio.Channel:
        """Opens a channel to a node. Connects when it is used."""
        check_process()
        options = [
            ("grpc.keepalive_time_ms", _KEEPALIVE_MS),
            ("grpc.keepalive_timeout_ms", _KEEPALIVE_MS),
            # gRPC 1.86 closes the connection only after this time, by default 60 s, not after the keepalive timeout.
            ("grpc.http2.ping_timeout_ms", _KEEPALIVE_MS),
            ("grpc.keepalive_permit_without_calls", 1),
            ("grpc.http2.max_pings_without_data", 0),
            ("grpc.max_receive_message_length", _MESSAGE_BYTES_MAX),
            # Pauses between attempts to connect are up to the caller.
            ("grpc.initial_reconnect_backoff_ms", 50),
            ("grpc.max_reconnect_backoff_ms", 1000),
            # This is also the time limit of an attempt to connect, by default 20 s.
            ("grpc.min_reconnect_backoff_ms", 2000),
        ]
        parts = urlsplit(url)
        address = parts.netloc
        if parts.scheme == "https":
            authorities = self._ca or _system_authorities()
            channel = grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(authorities), options)
        else:
            channel = grpc.aio.insecure_channel(address, options)
        _channels.add(channel)
        return channel


def _system_authorities() -> bytes | None:
    """The certificate authorities that the system trusts. gRPC would only know those that it brings along."""
    places = (ssl.get_default_verify_paths().cafile, *_AUTHORITIES)
    found = next((Path(place) for place in places if place and Path(place).is_file()), None)
    return found.read_bytes() if found else None


def check_urls(urls: tuple[str, ...]) -> list[str]:
    """Checks the URLs of nodes: a missing scheme is the most common mistake."""
    if not urls:
        raise ValueError("expected the URL of at least one node, such as http://127.0.0.1:7101")
    for url in urls:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.netloc:
            raise ValueError(f"{url!r}: expected the gRPC URL of a node, such as http://127.0.0.1:7101")
    return list(urls)
