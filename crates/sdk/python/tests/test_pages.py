"""Tokens for pages, and documents."""

import json
import urllib.error
import urllib.request
from datetime import timedelta

import pytest

from orchestra import Budget, errors

WAITING = "name: waiting\nsteps: [{id: a, wait: {signal: go}}]"


def from_page(node, token, path, body=None):
    headers = {"Authorization": f"Bearer {token}", "Origin": "https://shop.example", "Content-Type": "application/json"}
    request = urllib.request.Request(node.http_url + path, body and json.dumps(body).encode(), headers)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as refusal:
        with refusal:
            return refusal.code, None


def test_a_page_may_do_what_its_token_says(orchestra_node, orchestra_client):
    session = orchestra_client.start(source=WAITING)
    token = orchestra_client.session_token(session, rights=["stream", "signal"], ttl="1h")
    assert from_page(orchestra_node, token, f"/v1/sessions/{session}")[0] == 403
    assert from_page(orchestra_node, token, f"/v1/sessions/{session}/signal", {"name": "go"})[0] == 200
    with pytest.raises(errors.Error, match="up to 24h"):
        orchestra_client.session_token(session, ttl=timedelta(days=2))


def test_a_message_starts_what_the_token_of_its_conversation_says(orchestra_node, orchestra_client):
    token = orchestra_client.conversation_token(
        "ann+1", queue="nobody", input={"customer": "ann"}, labels={"shop": "a"}, budget=Budget(cost_usd=1)
    )
    status, turn = from_page(orchestra_node, token, "/v1/conversations/ann%2B1/messages", {"input": {"text": "Hi"}})
    assert status == 201
    found = orchestra_client.get(turn["id"]).details
    assert (found["input"], found["labels"]) == ({"text": "Hi", "customer": "ann"}, {"shop": "a"})


def test_a_document_replaces_its_earlier_pieces(orchestra_client):
    memory = orchestra_client.memory
    first = memory.import_document("documents", "faq.md", "Parcels take four days.\n\n" * 20, piece_chars=100)
    second = memory.import_document("documents", "faq.md", "Returns are free.", metadata={"language": "en"})
    assert first.pieces > 1
    assert (second.pieces, second.written, second.removed) == (1, 1, first.pieces - 1)
    [record] = memory.records("documents")
    assert (record.key, record.content) == ("faq.md#00001", "Returns are free.")
