"""Metadata of trained model files, read without ONNX Runtime.

A model is named by its SHA-256 digest. Its model card is an entry in the ONNX metadata, so one file
holds everything.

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
"""Maximum model file size: 10 times the largest network that this project trains."""
CARD_NAME: Final = "neurocache"
FORMAT: Final = 1
METADATA_FIELD: Final = 14
"""Field number of `metadata_props` in ModelProto. Each entry has a key (1) and a value (2)."""
_VARINT, _FIXED_64, _BYTES, _FIXED_32 = 0, 1, 2, 5


class ModelInvalid(NeuroCacheError):
    """Error for a model that is unknown, corrupt or not in NeuroCache's format."""

    code = "model_invalid"


class ModelCard(NamedTuple):
    """Metadata embedded in a trained model: vocabulary, context length and training report."""

    urls: tuple[str, ...]  # Host and path, or path only. The token is the index plus 2.
    context: int  # Context length, in requests.
    report: dict[str, Any]  # Training data and evaluation results.


def hash_model(data: bytes) -> str:
    """Return a model file's name: the SHA-256 hex digest of its bytes."""
    return hashlib.sha256(data).hexdigest()


def write_card(card: ModelCard) -> str:
    """Serialize a model card as JSON for the ONNX metadata."""
    return json.dumps({"format": FORMAT, **card._asdict()}, separators=(",", ":"))


def read_card(data: bytes) -> ModelCard:
    """Extract the model card from the bytes of an ONNX file.

    Raises:
        ModelInvalid: The file is too large or corrupt, or has no card in a supported format.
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
    raise ModelInvalid(
        "not a NeuroCache model file; create one with `neurocache ctl predict model train`"
    )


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
    """Yield the number and value of each protobuf field. Raises ValueError if malformed."""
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
