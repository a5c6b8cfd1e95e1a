"""The file format of a GPT-2 model: its weights, and the report of its training.

All models share the ONNX graph that ships with the program, so a file from another host cannot
change what is computed. A file contains no URLs. It is named by its SHA-256 digest.
"""

from __future__ import annotations

import hashlib
import json
import math
import zlib
from array import array
from pathlib import Path
from typing import Any, Final, NamedTuple

from neuro import native
from neuro.errors import NeuroCacheError

SUFFIX: Final = ".model"
PRETRAINED_FILE: Final = Path(__file__).with_name("pretrained") / f"next_page{SUFFIX}"
EXAMPLES_MAX: Final = 24_000
"""The number of the latest page views on which the next-page model is fine-tuned and tested. Each
takes about 3 kB of memory.
"""
GRAPH_FILE: Final = PRETRAINED_FILE.with_suffix(".onnx")
WEIGHTS_LOCATION: Final = "weights"
"""The file name under which the model's ONNX graph refers to its weights (ONNX external data). No
such file exists: the weights are passed from memory.
"""
MODEL_BYTES_MAX: Final = 1 << 20
_TAG: Final = b"neurocache-gpt2"


class ModelInvalid(NeuroCacheError):
    """Error for a model that is unknown, corrupt or not in NeuroCache's format."""

    code = "model_invalid"


class Model(NamedTuple):
    """The content of a file with a trained next-page model: its weights, and a report of its
    training.
    """

    weights: bytes
    """All parameters of `network.NextPageGpt2` in their order, as little-endian float32."""
    report: dict[str, Any]


def hash_model(data: bytes) -> str:
    """Return a model file's name: the SHA-256 hex digest of its bytes."""
    return hashlib.sha256(data).hexdigest()


def encode_model(model: Model) -> bytes:
    """Serialize a trained model as a file: a line with the format tag, version and CRC-32, a line
    with the training report as JSON, and then the weights.
    """
    body = json.dumps(model.report).encode() + b"\n" + model.weights
    return b"%b %d %08x\n%b" % (_TAG, native.INPUT_VERSION, zlib.crc32(body), body)


def decode_model(data: bytes) -> Model:
    """Parse the file of a trained next-page model, and check that its weights fit the network of
    this version of the program.

    Raises:
        ModelInvalid: The file is corrupt, or is for another version of the program.
    """
    model = _decode(data)
    expected = len(read_pretrained().weights)
    if len(model.weights) != expected:
        raise ModelInvalid(
            f"the model file has {len(model.weights)} bytes of weights, expected {expected}"
        )
    if not math.isfinite(sum(array("f", model.weights))):
        raise ModelInvalid("the model file is corrupt: a weight is not a finite number")
    return model


def read_pretrained() -> Model:
    """Read the pretrained next-page model that ships with the program.

    Raises:
        ModelInvalid: The installation is damaged.
    """
    try:
        return _decode(PRETRAINED_FILE.read_bytes())
    except OSError as error:
        raise ModelInvalid(f"cannot read the pretrained model: {error}") from error


def _decode(data: bytes) -> Model:
    if len(data) > MODEL_BYTES_MAX:
        raise ModelInvalid(f"model file too large: the limit is {MODEL_BYTES_MAX >> 20} MiB")
    head, _, body = data.partition(b"\n")
    if not head.startswith(_TAG + b" "):
        raise ModelInvalid(
            "not a NeuroCache model file; create one with `neurocache ctl predict model train`"
        )
    if not head.startswith(b"%b %d " % (_TAG, native.INPUT_VERSION)):
        raise ModelInvalid("the model is for another version of NeuroCache; train it again")
    if not head.endswith(b" %08x" % zlib.crc32(body)):
        raise ModelInvalid("the model file is corrupt: its content does not match its checksum")
    text, _, weights = body.partition(b"\n")
    try:
        report = json.loads(text)
    except ValueError, RecursionError:
        report = None
    if not isinstance(report, dict):
        raise ModelInvalid("the model file is corrupt: its report is not a JSON object")
    return Model(weights, report)
