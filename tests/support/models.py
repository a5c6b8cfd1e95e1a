"""Model files for tests of their storage and distribution."""

from __future__ import annotations

from neuro.features.learning.gpt.model_file import Model, encode_model, read_pretrained


def make_model(label: str) -> bytes:
    """Return a model file with the pretrained weights, whose hash depends on `label`."""
    return encode_model(Model(read_pretrained().weights, {"label": label}))
