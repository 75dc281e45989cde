"""What the models of the mock answer, in each of the clouds' formats."""

from __future__ import annotations

import json
from typing import Any

TEXT = "Hi."
VECTOR = [0.5, 0.25]
TOKENS_IN, TOKENS_OUT = 1000, 100


def _stream(*events: dict[str, Any]) -> str:
    return "".join(
        (f"event: {event['type']}\n" if "type" in event else "") + f"data: {json.dumps(event)}\n\n" for event in events
    )


def _chat() -> str:
    choice = {"index": 0, "delta": {"role": "assistant", "content": TEXT}, "finish_reason": "stop"}
    usage = {"prompt_tokens": TOKENS_IN, "completion_tokens": TOKENS_OUT}
    return _stream({"choices": [choice]}, {"choices": [], "usage": usage}) + "data: [DONE]\n\n"


def _response() -> str:
    item = {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": TEXT}]}
    usage = {"input_tokens": TOKENS_IN, "output_tokens": TOKENS_OUT}
    response = {"object": "response", "status": "completed", "output": [item], "usage": usage}
    return _stream(
        {"type": "response.output_text.delta", "delta": TEXT}, {"type": "response.completed", "response": response}
    )


def _message() -> str:
    message = {"role": "assistant", "content": [], "usage": {"input_tokens": TOKENS_IN, "output_tokens": 1}}
    return _stream(
        {"type": "message_start", "message": message},
        {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
        {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": TEXT}},
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": TOKENS_OUT}},
        {"type": "message_stop"},
    )


def _content() -> str:
    candidate = {"content": {"role": "model", "parts": [{"text": TEXT}]}, "finishReason": "STOP"}
    usage = {"promptTokenCount": TOKENS_IN, "candidatesTokenCount": TOKENS_OUT}
    return _stream({"candidates": [candidate], "usageMetadata": usage})


def answer(path: str, body: Any) -> object:
    """A stream of events as a text, or else JSON; `None` for a path that no cloud has."""
    match path.replace(":", "/").rsplit("/", 1)[-1]:
        case "completions":
            return _chat()
        case "responses":
            return _response()
        case "messages" | "streamRawPredict":
            return _message()
        case "streamGenerateContent":
            return _content()
        case "embeddings":
            data = [{"index": index, "embedding": VECTOR} for index in range(len(body["input"]))]
            return {"data": data, "usage": {"prompt_tokens": TOKENS_IN}}
        case "predict":
            embeddings = {"values": VECTOR, "statistics": {"token_count": TOKENS_IN, "truncated": False}}
            return {"predictions": [{"embeddings": embeddings} for _ in body["instances"]]}
        case "embedContent":
            return {"embedding": {"values": VECTOR}, "usageMetadata": {"promptTokenCount": TOKENS_IN}}
        case "invoke" if "texts" in body:
            return {"embeddings": {"float": [VECTOR for _ in body["texts"]]}}
        case "invoke":
            return {"embedding": VECTOR, "inputTextTokenCount": TOKENS_IN}
    return None
