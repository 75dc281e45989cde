"""Binary files in values. As JSON, a file is an object with `media_type`, `base64` and maybe `name`."""

from __future__ import annotations

import base64
import os
from dataclasses import dataclass
from pathlib import Path, PurePath
from typing import Any

# The command line has the same tables. Those of `mimetypes` differ from one machine to the next.
_SIGNATURES = {
    b"%PDF-": "application/pdf",
    b"\x89PNG\r\n\x1a\n": "image/png",
    b"\xff\xd8\xff": "image/jpeg",
    b"GIF87a": "image/gif",
    b"GIF89a": "image/gif",
    b"\x1f\x8b": "application/gzip",
    b"OggS\0": "audio/ogg",
}
_EXTENSIONS = {
    ".pdf": "application/pdf",
    ".json": "application/json",
    ".xml": "application/xml",
    ".zip": "application/zip",
    ".docx": "application/vnd.openxmlformats-officedocument.wordprocessingml.document",
    ".xlsx": "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
    ".pptx": "application/vnd.openxmlformats-officedocument.presentationml.presentation",
    ".txt": "text/plain",
    ".csv": "text/csv",
    ".html": "text/html",
    ".md": "text/markdown",
    ".svg": "image/svg+xml",
    ".webp": "image/webp",
    ".heic": "image/heic",
    ".heif": "image/heif",
    ".mp3": "audio/mpeg",
    ".wav": "audio/wav",
    ".mp4": "video/mp4",
}

Binary = bytes | bytearray | memoryview


@dataclass(frozen=True, init=False, repr=False)
class File:
    """A binary file, which can stand anywhere in a value. It arrives as a `dict`: see :meth:`from_json`.

    Without `media_type`, the content decides it, or else the extension of `name`.
    """

    data: bytes
    media_type: str
    name: str | None

    def __init__(self, data: Binary, media_type: str | None = None, name: str | None = None) -> None:
        if not isinstance(data, Binary):
            raise TypeError(f"expected bytes, got {type(data).__name__}: use File.from_path(…), or encode a text")
        for field, text in (("media_type", media_type), ("name", name)):
            if not isinstance(text, str | None):
                raise TypeError(f"{field}: expected a string or None, got {type(text).__name__}")
        data = bytes(data)
        vars(self).update(data=data, media_type=media_type or _media_type(data, name or ""), name=name)

    def __repr__(self) -> str:
        return f"File(<{len(self.data)} bytes>, {self.media_type!r}, {self.name!r})"

    @classmethod
    def from_path(cls, path: str | os.PathLike[str], media_type: str | None = None, name: str | None = None) -> File:
        """Reads a file. Its name is by default the last component of the path."""
        return cls(Path(path).read_bytes(), media_type, name or Path(path).name)

    @classmethod
    def from_json(cls, value: Any) -> File:
        """Decodes a file object of an input, an output or a saved result. Raises `ValueError` for anything else."""
        if not isinstance(value, dict):
            raise ValueError(f"expected a file object with `media_type` and `base64`, got {type(value).__name__}")
        for field, kind in (("media_type", str), ("base64", str), ("name", str | None)):
            if not isinstance(value.get(field), kind):
                raise ValueError(f"expected a file object, with a string as `{field}`")
        try:
            data = base64.b64decode(value["base64"], validate=True)
        except ValueError as error:
            raise ValueError(f"the field `base64` of the file is not Base64: {error}") from None
        return cls(data, value["media_type"], value.get("name"))

    def save(self, path: str | os.PathLike[str]) -> None:
        """Writes the content to a path. `name` is the sender's choice, so check it before you make a path of it."""
        Path(path).write_bytes(self.data)

    def to_json(self) -> dict[str, str]:
        """The file object, which the SDK sends in place of this file."""
        encoded = {"media_type": self.media_type, "base64": base64.b64encode(self.data).decode()}
        return encoded if self.name is None else {**encoded, "name": self.name}


def _media_type(data: bytes, name: str) -> str:
    if data.startswith(b"RIFF") and data.startswith(b"WEBP", 8):
        return "image/webp"
    by_content = next((kind for begin, kind in _SIGNATURES.items() if data.startswith(begin)), None)
    if known := by_content or _EXTENSIONS.get(PurePath(name).suffix.lower()):
        return known
    return "text/plain" if _is_text(data) else "application/octet-stream"


def _is_text(data: bytes) -> bool:
    try:
        return b"\0" not in data and (data.isascii() or bool(data.decode()))
    except UnicodeDecodeError:
        return False
