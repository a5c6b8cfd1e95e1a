"""Bytes in messages that may be JSON.

Owns one rule: in msgpack bytes are bytes; in JSON a field `x` that is valid UTF-8 is text, and any
other is `x_b64`, base64, as are all of a message that would not fit a frame otherwise. Both
spellings are understood in both encodings.
"""

from __future__ import annotations

import base64
import binascii
from typing import Any

from neuro.cluster.protocol.errors import InvalidRequest


def take_bytes(message: dict[str, Any], name: str) -> bytes | None:
    """The bytes of a field, or None where neither spelling of it is there.

    Raises:
        InvalidRequest: it is neither text nor bytes nor base64.
    """
    value = message.get(name)
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    encoded = message.get(f"{name}_b64")
    if value is None and encoded is None:
        return None
    try:
        if value is None and isinstance(encoded, str):
            return base64.b64decode(encoded, validate=True)
    except binascii.Error:
        pass
    raise InvalidRequest(f"invalid `{name}`: expected a string or bytes, or base64 in `{name}_b64`")


def make_json_ready(value: Any, *, has_text: bool = True) -> Any:
    """The same message without bytes.

    Args:
        has_text: False makes base64 of all of them. A control character takes six bytes in JSON,
            so that the results of a transaction may not fit a frame as text.
    """
    if isinstance(value, dict):
        ready: dict[str, Any] = {}
        for name, item in value.items():
            if not isinstance(item, bytes):
                ready[name] = make_json_ready(item, has_text=has_text)
            elif has_text and (text := _read_text(item)) is not None:
                ready[name] = text
            else:
                ready[f"{name}_b64"] = base64.b64encode(item).decode("ascii")
        return ready
    if isinstance(value, list | tuple):
        return [make_json_ready(item, has_text=has_text) for item in value]
    return value


def _read_text(value: bytes) -> str | None:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return None
