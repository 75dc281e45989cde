"""Fixtures that pytest finds by itself once the SDK is installed."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from .blocking import BlockingClient
from .errors import AlreadyEnded
from .testing import Node


@pytest.fixture(scope="session")
def orchestra_config() -> str:
    """The text of the node's configuration file. Override this fixture to give it one."""
    return ""


@pytest.fixture(scope="session")
def orchestra_node(orchestra_config: str) -> Iterator[Node]:
    """One node for all tests."""
    with Node(orchestra_config) as node:
        yield node


@pytest.fixture
def orchestra_client(orchestra_node: Node) -> Iterator[BlockingClient]:
    """A client that skips time while it waits for a session. What a test leaves unfinished is canceled."""
    with orchestra_node.client() as client:
        yield client
        for session in [one for status in ("queued", "waiting", "running") for one in client.sessions(status=status)]:
            with contextlib.suppress(AlreadyEnded):
                client.cancel(session.id)
