"""Needs no node and no API key: `python -m pytest`."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import desk
import pytest
import simulated
from orchestra.testing import Chat, HandlerRun, run_handler
from orchestra.types import Record, SearchRecordsResponse

COMPLAINT = "A cup of order 1002 is cracked."


@pytest.fixture(autouse=True)
def offline(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    with desk.agent.override(model=simulated.model):
        yield


def say(text: str, customer: str = "ann", chat: Chat | None = None, **script: Any) -> HandlerRun:
    return run_handler(desk.answer, {"customer": customer, "text": text}, conversation=chat or Chat(), **script)


def refunds() -> list[str]:
    return [path.name for path in Path().glob("refund-*")]


def test_an_answer_comes_from_the_help_pages() -> None:
    found = SearchRecordsResponse(records=[Record(content="Returns are free.")])
    with patch("orchestra.memory.Memory.search", return_value=found) as search:
        run = say("What do returns cost?")
    assert run.output == run.text.strip() == "Returns are free."
    search.assert_awaited_once()


def test_a_refund_is_paid_only_if_it_is_approved() -> None:
    say(COMPLAINT, decisions=["reject"])
    assert refunds() == []
    assert say(COMPLAINT, decisions=["approve"]).output == "Order 1002 is refunded: 120 euros."
    assert refunds() == ["refund-1002.txt"]


def test_nobody_gets_the_refund_of_another_customer() -> None:
    assert say(COMPLAINT, "bob", decisions=["approve"]).output == "You have no order 1002."
    assert refunds() == []


def test_a_further_message_withdraws_a_refund() -> None:
    chat = Chat()
    assert say(COMPLAINT, chat=chat).waiting
    assert say("Cancel that.", chat=chat).output == "The request is withdrawn."
    assert [approval.value["order"] for approval in chat.withdrawn] == ["1002"]
    assert chat.history == [("Cancel that.", "The request is withdrawn.")]
    assert refunds() == []


def test_a_chat_goes_on_after_a_withdrawal() -> None:
    chat = Chat()
    for _ in range(2):
        assert say(COMPLAINT, chat=chat).waiting
        assert say("Cancel that.", chat=chat).output == "The request is withdrawn."
    assert len(chat.withdrawn) == 2
