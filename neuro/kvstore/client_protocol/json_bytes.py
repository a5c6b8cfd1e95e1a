"""Representation of binary values in KV API messages that may be JSON.

MessagePack carries bytes directly. In JSON, a field `x` is text if it is valid UTF-8, and otherwise
base64 in `x_b64`. All values use base64 if the message would not otherwise fit in a frame. Both
forms are accepted in both encodings.
"""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING, Any

from neuro.kvstore.client_protocol.errors import InvalidRequest

if TYPE_CHECKING:
    from collections.abc import Mapping


def parse_bytes(message: Mapping[str, Any], name: str) -> bytes | None:
    """Return the bytes in field `name` or `name_b64`, or None if neither is present.

    Raises:
        InvalidRequest: The field is not text, bytes or valid base64.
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
    except ValueError:  # Includes text that is not ASCII.
        pass
    raise InvalidRequest(f"invalid `{name}`: expected a string or bytes, or base64 in `{name}_b64`")


def make_json_ready(value: Any, *, has_text: bool = True) -> Any:
    """Return a copy of a message with its bytes converted to text or base64 for JSON.

    Args:
        has_text: If False, always use base64. A control character takes 6 bytes in JSON, so a
            transaction's results may not fit in a frame as text.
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
