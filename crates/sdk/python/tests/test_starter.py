"""The stream of starts, on a channel that breaks."""

import asyncio
from unittest import mock

import grpc
import pytest

from orchestra import wire
from orchestra.connection import Connector
from orchestra.starter import Starter, rpc_error


@pytest.mark.parametrize(
    ("details", "code"),
    [("Internal error from Core", grpc.StatusCode.UNAVAILABLE), ("the node has a fault", grpc.StatusCode.INTERNAL)],
)
def test_only_a_write_that_has_failed_counts_as_a_lost_node(details, code):
    async def start():
        stream = mock.AsyncMock(cancel=mock.Mock())
        stream.initial_metadata.return_value = grpc.aio.Metadata(("orchestra-batches", "1"))
        stream.read.side_effect = rpc_error(grpc.StatusCode.INTERNAL, details)
        channel = mock.Mock()
        channel.stream_stream.return_value.return_value = stream
        starter = Starter(channel, Connector("token", None))
        # Now and then, a request is to be a call of its own.
        while await starter.ask(wire.StartSessionRequest(), 60) is None:
            pass

    with pytest.raises(grpc.aio.AioRpcError) as failed:
        asyncio.run(start())
    assert failed.value.code() == code
