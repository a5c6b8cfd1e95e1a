"""What stands in the file of a trained model, read without the package that runs it.

Owns the name of a file (the hash of its bytes), its card (an entry of ONNX's own metadata, so that
one file holds everything) and their limits. Never runs a model and never opens a file.

Source: ONNX, onnx/onnx.proto, message ModelProto; Protocol Buffers, "Encoding".
"""

from __future__ import annotations

import hashlib
import json
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import Iterator

MODEL_BYTES_MAX: Final = 64 << 20
"""Ten times what the largest network has that this project trains."""
CARD_NAME: Final = "neurocache"
FORMAT: Final = 1
METADATA_FIELD: Final = 14
"""`metadata_props` in ModelProto, entries of a key (1) and a value (2)."""
_VARINT, _FIXED_64, _BYTES, _FIXED_32 = 0, 1, 2, 5


class ModelInvalid(NeuroCacheError):
    """A file is not a model of ours, or no longer what it was."""

    code = "model_invalid"


class ModelCard(NamedTuple):
    """A model in words and numbers."""

    urls: tuple[str, ...]  # host and path, or only the path; the token is the place, plus 2
    context: int  # requests that it looks back
    report: dict[str, Any]  # where it comes from, and what it was worth


def name_model(data: bytes) -> str:
    """The SHA-256 of a model, in 64 letters: its name everywhere."""
    return hashlib.sha256(data).hexdigest()


def write_card(card: ModelCard) -> str:
    """The card as text, for the file's metadata."""
    return json.dumps({"format": FORMAT, **card._asdict()}, separators=(",", ":"))


def read_card(data: bytes) -> ModelCard:
    """The card of a model.

    Raises:
        ModelInvalid: there is none, or it is of another format.
    """
    if len(data) > MODEL_BYTES_MAX:
        raise ModelInvalid(f"model file too large: the limit is {MODEL_BYTES_MAX >> 20} MiB")
    try:
        for number, value in _read_fields(data):
            if number == METADATA_FIELD and isinstance(value, bytes):
                entry = {at: item for at, item in _read_fields(value) if isinstance(item, bytes)}
                if entry.get(1) == CARD_NAME.encode():
                    return _parse(json.loads(entry[2]))
    except (ValueError, KeyError, TypeError, IndexError, RecursionError) as error:
        raise ModelInvalid(f"the model file is corrupt: {error}") from error
    raise ModelInvalid("not a NeuroCache model file; create one with `neurocache ctl model train`")


def _parse(document: dict[str, Any]) -> ModelCard:
    if document["format"] != FORMAT:
        raise ModelInvalid(
            f"unsupported model format {document['format']}: expected {FORMAT}; train the model "
            "again with this version"
        )
    urls, context, report = document["urls"], document["context"], document["report"]
    if not (isinstance(urls, list) and all(isinstance(url, str) for url in urls)):
        raise ValueError("`urls` is not a list of strings")
    if not (isinstance(context, int) and 0 < context <= 1_024 and isinstance(report, dict)):
        raise ValueError("missing or invalid `context` or `report`")
    return ModelCard(tuple(urls), context, report)


def _read_fields(data: bytes) -> Iterator[tuple[int, bytes | int]]:
    """Number and value of each field of a message; ValueError where it is none."""
    at = 0
    while at < len(data):
        tag, at = _read_varint(data, at)
        kind = tag & 7
        if kind == _VARINT:
            value, at = _read_varint(data, at)
            yield tag >> 3, value
            continue
        if kind == _BYTES:
            size, at = _read_varint(data, at)
        elif kind in (_FIXED_64, _FIXED_32):
            size = 8 if kind == _FIXED_64 else 4
        else:
            raise ValueError(f"unsupported protobuf wire type {kind}")
        if at + size > len(data):
            raise ValueError("the file is truncated")
        yield tag >> 3, data[at : at + size]
        at += size


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    value = 0
    for shift in range(0, 70, 7):
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
    raise ValueError("unterminated protobuf varint")
