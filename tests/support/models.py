"""Placeholder prediction models for tests of their storage and distribution."""

from __future__ import annotations

from neuro.learning.gpt.protobuf import Message
from neuro.learning.prefetch.predictors.model_card import (
    CARD_NAME,
    METADATA_FIELD,
    ModelCard,
    write_card,
)


def make_model(url: str) -> bytes:
    """Return a model file with a model card and no graph."""
    entry = Message()
    entry.add_text(1, CARD_NAME)
    entry.add_text(2, write_card(ModelCard((url,), 32, {})))
    model = Message()
    model.add_number(1, 9)
    model.add_message(METADATA_FIELD, entry)
    return bytes(model.data)
