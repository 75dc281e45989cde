"""Functions as the tools of agents in workflows. Their queue answers like one with an MCP server behind it."""

from __future__ import annotations

import enum
import inspect
import logging
import re
import typing
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal
from uuid import UUID

from . import models, processes, trials
from .failure import TaskFailed, text_of
from .task import Task

_log = logging.getLogger("orchestra")

Schema = dict[str, Any]

_NAME = re.compile("[A-Za-z0-9_-]{1,64}")
_TYPES = {str: "string", int: "integer", float: "number", bool: "boolean", type(None): "null"}
_FORMATS = {datetime: "date-time", date: "date", time: "time", UUID: "uuid"}
_LEAVES: dict[Any, Schema] = {
    **{kind: {"type": name} for kind, name in _TYPES.items()},
    **{kind: {"type": "string", "format": name} for kind, name in _FORMATS.items()},
    Decimal: {"type": "string"},
    Path: {"type": "string"},
    timedelta: {"type": "number", "description": "Seconds."},
    Any: {},
    object: {},
}


class Tool:
    """A function, with the schema of its arguments."""

    def __init__(self, function: Callable[..., object], description: str | None) -> None:
        self.function = function
        self.description = inspect.getdoc(function) or "" if description is None else description
        self.parameters: dict[str, tuple[Any, bool]] = {}
        for name, parameter in inspect.signature(function, eval_str=True).parameters.items():
            if parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
                raise TypeError(f"a model passes arguments by name, so a tool cannot have the parameter {parameter}")
            kind = Any if parameter.annotation is parameter.empty else parameter.annotation
            self.parameters[name] = (kind, parameter.default is parameter.empty)
        schemas = _Schemas()
        self.schema = {**schemas.of_fields(self.parameters), "additionalProperties": False}
        if schemas.definitions:
            self.schema["$defs"] = schemas.definitions

    async def call(self, name: str, given: object) -> object:
        arguments = self._build(given)
        return await processes.call(name, self.function, **arguments)

    def _build(self, given: object) -> dict[str, Any]:
        if not isinstance(given, dict) or given.keys() - self.parameters.keys():
            raise models.Mismatch(f"expected an object with no other fields than {list(self.parameters)}")
        if missing := [name for name, (_, is_required) in self.parameters.items() if is_required and name not in given]:
            raise models.Mismatch(f"the arguments {missing} are missing")
        return {name: models.load(self.parameters[name][0], value, name) for name, value in given.items()}


class Toolbox:
    """The handler of a queue with tools."""

    def __init__(self) -> None:
        self._tools: dict[str, Tool] = {}

    def add(self, name: str, tool: Tool) -> None:
        if not _NAME.fullmatch(name):
            raise ValueError(f"{name!r}: expected 1 to 64 ASCII letters, digits, `_` or `-` as the name of a tool")
        if self._tools.setdefault(name, tool) is not tool:
            raise ValueError(f"the queue has a tool {name!r} already: pass another `name`")

    async def serve(self, task: Task) -> object:
        request = task.input if isinstance(task.input, dict) else {}
        if not isinstance(name := request.get("tool"), str):
            if request.get("list") is not True:
                text = f"the workers of queue {task.queue} have tools: use `mcp` instead of `task`"
                raise TaskFailed(text, code="invalid_request", permanent=True)
            return {
                name: {"description": one.description, "arguments": one.schema} for name, one in self._tools.items()
            }
        if task.is_trial:
            raise trials.not_recorded(name)
        if name not in self._tools:
            text = f"the worker has no tool `{name}`; it has: {', '.join(self._tools)}"
            raise TaskFailed(text, code="tool_unknown", permanent=True)
        try:
            return await self._tools[name].call(name, request.get("arguments", {}))
        except TaskFailed:
            raise
        except Exception as error:
            _log.warning("the tool %s failed", name, exc_info=not isinstance(error, models.Mismatch))
            # The model reads this, so it has no traceback.
            raise TaskFailed(f"{type(error).__name__}: {text_of(error)}", code="tool_error", permanent=True) from None


class _Schemas:
    """JSON Schemas of types. Classes are written in place, as some vendors take no references, unless they recur."""

    def __init__(self) -> None:
        self.definitions: dict[str, Schema] = {}
        self._enclosing: set[Any] = set()

    def of_fields(self, fields: dict[str, tuple[Any, bool]]) -> Schema:
        return {
            "type": "object",
            "properties": {name: self.of(kind) for name, (kind, _) in fields.items()},
            "required": [name for name, (_, is_required) in fields.items() if is_required],
        }

    def of(self, kind: Any) -> Schema:
        notes = [getattr(note, "description", note) for note in getattr(kind, "__metadata__", ())]
        description = next((note for note in notes if isinstance(note, str)), None)
        schema = self._of_bare(models.unwrap(kind))
        return {**schema, "description": description} if description else schema

    def _of_bare(self, kind: Any) -> Schema:
        origin, arguments = typing.get_origin(kind) or kind, typing.get_args(kind)
        if origin in models.UNIONS:
            return {"anyOf": [self.of(one) for one in arguments]}
        if origin is Literal or isinstance(kind, enum.EnumMeta):
            values = [one.value if isinstance(one, enum.Enum) else one for one in arguments or kind]
            kinds = {type(value) for value in values}
            return {**(_LEAVES.get(kinds.pop(), {}) if len(kinds) == 1 else {}), "enum": values}
        if origin is tuple and arguments and arguments[-1] is not ...:
            items = [self.of(one) for one in arguments]
            return {"type": "array", "prefixItems": items, "minItems": len(items), "maxItems": len(items)}
        if origin in models.LISTS or origin is tuple:
            return {"type": "array", "items": self.of(arguments[0] if arguments else Any)}
        if origin in models.OBJECTS:
            return {"type": "object", "additionalProperties": self.of(arguments[1]) if arguments else True}
        if models.is_pydantic(origin):
            schema: Schema = origin.model_json_schema()
            self.definitions.update(schema.pop("$defs", {}))
            return schema
        if models.is_model(origin) or models.is_typed_dict(origin):
            return self._of_class(origin)
        if kind in _LEAVES or isinstance(kind, typing.TypeVar):
            return _LEAVES.get(kind, {})
        raise TypeError(f"a model cannot pass a value of the type {kind}: use JSON's types, dataclasses or Pydantic")

    def _of_class(self, kind: type) -> Schema:
        if kind in self._enclosing:
            self.definitions.setdefault(kind.__name__, {})
            return {"$ref": f"#/$defs/{kind.__name__}"}
        self._enclosing.add(kind)
        schema = self.of_fields(models.members(kind))
        self._enclosing.remove(kind)
        if self.definitions.get(kind.__name__) == {}:
            self.definitions[kind.__name__] = schema
        return schema
