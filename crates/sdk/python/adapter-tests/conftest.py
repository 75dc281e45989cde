import os
import threading

import pytest
from vendor import Vendor

from orchestra.testing import Node

VENDOR = Vendor()
# Before the frameworks are imported, because their agents make clients at once.
os.environ.update(OPENAI_BASE_URL=VENDOR.url, OPENAI_API_KEY="dummy", NO_PROXY="127.0.0.1")
os.environ["PYDANTIC_AI_REQUIRE_CONFORMANCE_EXTRAS"] = "1"
threading.Thread(target=VENDOR.serve_forever, daemon=True).start()


@pytest.fixture
def vendor():
    VENDOR.reset()
    return VENDOR


@pytest.fixture(scope="session")
def node():
    # The frameworks import much in their first call, which blocks a worker for long on a busy machine.
    with Node("[node]\nworker_reconnect_ms = 1000\nworker_lease_ms = 120000\n") as node:
        yield node


@pytest.fixture(scope="session")
def client(node):
    with node.client(skips_time=False) as client:
        yield client


@pytest.fixture(scope="session")
def anyio_backend():
    return "asyncio"
