"""Writes the SDK's types from `/proto`, `openapi.json` and the API's error codes. With `--check`, it only compares."""

from __future__ import annotations

import json
import keyword
import re
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]

# What the client takes and returns. The types that these contain are generated too.
MESSAGES = """AuditSessionResponse CopyNamespaceResponse GetUsageResponse ListChangesResponse Namespace NewRecord
    Schedule SearchRecordsResponse VerifyNamespaceResponse Workflow""".split()
SCHEMAS = "BudgetKeyPage BudgetList Description InboxPage ModelCall QueueList Session WorkerList".split()
# The files whose messages the SDK handles itself.
WIRE_FILES = ("sessions", "workers")

SCALARS = {"string": "str", "bytes": "bytes", "bool": "bool", "double": "float", "number": "float", "null": "None"}
SCALARS |= {"boolean": "bool"} | dict.fromkeys(("integer", "int32", "int64", "uint32", "uint64"), "int")
DEFAULTS = {"str": '""', "bool": "False", "int": "0", "float": "0.0", "timedelta": "timedelta(0)", "Any": "None"}
FIELD = re.compile(r"(?:(optional|repeated) )?(map<.*>|\w+) (\w+) = \d+;")


@dataclass
class Field:
    label: str | None
    kind: str
    name: str
    comment: str


@dataclass
class Message:
    file: str
    comment: str
    fields: list[Field] = field(default_factory=list)


def read_messages() -> dict[str, Message]:
    """The files have one declaration on each line, below its comment."""
    messages = {}
    for path in sorted(ROOT.glob("proto/orchestra/v1/*.proto")):
        enclosing: list[Message] = []
        comment: list[str] = []
        for line in map(str.strip, path.read_text(encoding="utf-8").splitlines()):
            if line.startswith("//"):
                comment.append(line[2:].strip())
                continue
            if declared := re.match(r"message (\w+)", line):
                messages[declared[1]] = Message(path.stem, " ".join(comment))
            if line.endswith("{"):
                # The fields of a `oneof` are those of its message.
                enclosing.append(messages[declared[1]] if declared else (enclosing or [Message("", "")])[-1])
            elif line == "}":
                enclosing.pop()
            elif found := FIELD.fullmatch(line):
                enclosing[-1].fields.append(Field(found[1], found[2], found[3], " ".join(comment)))
            elif re.search(r"= \d+", line):
                sys.exit(f"error: {path}: cannot read `{line}`: teach {Path(__file__).name} this form")
            comment = []
    return messages


def docstring(text: str) -> list[str]:
    text = " ".join(text.replace("\\", "\\\\").replace('"""', "'''").split())
    return textwrap.wrap(f'"""{text} """' if text.endswith('"') else f'"""{text}"""', 116) if text else []


def block(head: str, comment: str, body: list[str]) -> str:
    lines = [*docstring(comment), *[""] * bool(comment and body), *body] or ["pass"]
    return "\n".join([head, *(f"    {line}" if line else "" for line in lines)])


def python_type(one: Field) -> str:
    kind = "dict[str, str]" if one.kind.startswith("map<") else SCALARS.get(one.kind, one.kind)
    return f"list[{kind}]" if one.label == "repeated" else kind


def dataclasses(messages: dict[str, Message]) -> Iterator[str]:
    yield (
        "from dataclasses import dataclass, field\nfrom datetime import timedelta\nfrom typing import Any\n\n"
        "from .sessions import Budget"
    )
    names = list(MESSAGES)
    for name in names:
        body = []
        for one in messages[name].fields:
            if one.kind in messages and one.kind not in (*names, "Budget"):
                names.append(one.kind)
            kind = (
                "Any" if one.name.endswith("_json") else "timedelta" if one.name.endswith("_ms") else python_type(one)
            )
            if kind.startswith(("list[", "dict[")):
                default = f"field(default_factory={kind[:4]})"
            elif one.label == "optional" or one.kind in messages:
                kind, default = f"{kind} | None", "None"
            else:
                default = DEFAULTS[kind]
            attribute = re.sub("_(json|ms)$", "", one.name) + "_" * keyword.iskeyword(one.name)
            body += [f"{attribute}: {kind} = {default}", *docstring(re.sub(",? in milliseconds", "", one.comment))]
        yield block(f"@dataclass(frozen=True, kw_only=True)\nclass {name}:", messages[name].comment, body)


def wire_stubs(messages: dict[str, Message]) -> Iterator[str]:
    yield "from typing_extensions import Self"
    methods = [
        "def __init__(self, **fields: object) -> None: ...",
        "@classmethod",
        "def FromString(cls, encoded: bytes) -> Self: ...",
        "def SerializeToString(self) -> bytes: ...",
        "def ByteSize(self) -> int: ...",
        "def HasField(self, name: str) -> bool: ...",
        "def WhichOneof(self, name: str) -> str | None: ...",
    ]
    yield block("class Message:", "", methods)
    for name, message in messages.items():
        if message.file in WIRE_FILES:
            body = [f"{one.name}: {python_type(one)}" for one in message.fields if not keyword.iskeyword(one.name)]
            yield block(f"class {name}(Message):", "", body)


def typed_dicts() -> Iterator[str]:
    yield (
        "from typing import TYPE_CHECKING, Any, Literal, TypedDict\n\n"
        "if TYPE_CHECKING:\n    from typing_extensions import NotRequired"
    )
    schemas = json.loads((ROOT / "crates/api/openapi.json").read_text(encoding="utf-8"))["components"]["schemas"]
    objects = {name: schemas[name] for name in SCHEMAS}

    def annotation(schema: Any, name: str) -> str:
        if not isinstance(schema, dict):
            return "Any"
        if "$ref" in schema:
            name = schema["$ref"].rpartition("/")[2]
            return annotation(schemas[name], name)
        if "properties" in schema:
            objects.setdefault(name, schema)
            return name
        if options := schema.get("anyOf") or schema.get("oneOf"):
            return " | ".join(annotation(one, f"{name}{number or ''}") for number, one in enumerate(options))
        if "enum" in schema or "const" in schema:
            return f"Literal[{', '.join(map(repr, schema.get('enum') or [schema['const']]))}]"
        kind = schema.get("type")
        if isinstance(kind, list):
            return " | ".join(annotation({**schema, "type": one}, name) for one in kind)
        if kind == "array":
            return f"list[{annotation(schema.get('items'), name.removesuffix('s'))}]"
        if kind == "object":
            return f"dict[str, {annotation(schema.get('additionalProperties'), name)}]"
        return SCALARS[kind] if kind else "Any"

    written = 0
    while written < len(objects):
        name, schema = list(objects.items())[written]
        written += 1
        kinds = {}
        for key, member in schema["properties"].items():
            kind = annotation(member, name.removesuffix("Page") + key.title().replace("_", ""))
            kinds[key] = kind if key in schema.get("required", ()) else f"NotRequired[{kind}]"
        if any(map(keyword.iskeyword, kinds)):
            lines = "".join(f'    "{key}": "{kind}",\n' for key, kind in kinds.items())
            yield f'{name} = TypedDict("{name}", {{\n{lines}}})'
        else:
            body = [f"{key}: {kind}" for key, kind in kinds.items()]
            body = [line for one in body for line in textwrap.wrap(one, 116, subsequent_indent="    ")]
            yield block(f"class {name}(TypedDict):", schema.get("description", ""), body)


def errors() -> Iterator[str]:
    yield "from .connection import Error as Error"
    source = (ROOT / "crates/api/src/error.rs").read_text(encoding="utf-8")
    for code, meaning in re.findall(r'^ +[A-Z_]+ = "(\w+)", \d+, "(.*)";$', source, re.MULTILINE):
        yield block(f"class {code.title().replace('_', '')}(Error):", meaning, [f'code = "{code}"'])


def main() -> None:
    messages = read_messages()
    for name, purpose, parts in [
        (
            "types.py",
            "Messages of the API, with values for JSON texts and `timedelta` for spans",
            dataclasses(messages),
        ),
        ("http_types.py", "The JSON objects of the HTTP API that a client returns as they are", typed_dicts()),
        ("errors.py", "A subclass of `Error` for each code of the API", errors()),
        ("wire.pyi", "The fields of the protobuf messages", wire_stubs(messages)),
    ]:
        head = f'# Generated by `make generate`. Do not edit.\n"""{purpose}."""\n\n'
        future = "from __future__ import annotations\n\n" if name.endswith("types.py") else ""
        path, text = HERE / "src/orchestra" / name, head + future + "\n\n\n".join(parts) + "\n"
        if "--check" not in sys.argv:
            path.write_text(text, encoding="utf-8")
        elif path.read_text(encoding="utf-8") != text:
            sys.exit(f"error: {path} is out of date: run `make generate`, or `python3 {__file__}`")


if __name__ == "__main__":
    main()
