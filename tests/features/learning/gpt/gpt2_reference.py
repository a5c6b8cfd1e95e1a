"""Generates gpt2_reference.json: logits of Hugging Face's GPT-2 for reproducible weights.

Run `python tests/features/learning/gpt/gpt2_reference.py` with `transformers` installed. The tests only read the
file.
"""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import torch

CONFIG = {"vocab_size": 13, "n_positions": 12, "n_embd": 8, "n_layer": 2, "n_head": 2}
INPUT_IDS = [[0, 5, 3, 12, 7, 7, 1, 2, 11], [4, 4, 4, 9, 10, 6, 0, 8, 5]]


def main() -> None:
    """Writes the file."""
    from transformers import GPT2Config, GPT2LMHeadModel

    model = GPT2LMHeadModel(GPT2Config(**CONFIG)).eval()
    shapes = {name: list(tensor.shape) for name, tensor in model.named_parameters()}
    weights = {}
    for at, name in enumerate(sorted(shapes)):
        values = np.sin(np.arange(int(np.prod(shapes[name]))) * 0.7 + at) * 0.5
        weights[name] = torch.tensor(values.reshape(shapes[name]), dtype=torch.float32)
    weights["lm_head.weight"] = weights["transformer.wte.weight"]
    missing, unexpected = model.load_state_dict(weights, strict=False)
    assert not unexpected, unexpected
    assert all(name.endswith((".attn.bias", ".masked_bias")) for name in missing), missing
    with torch.no_grad():
        logits = model(torch.tensor(INPUT_IDS)).logits
    document = {
        "config": CONFIG,
        "shapes": shapes,
        "input_ids": INPUT_IDS,
        "logits": [[[round(x, 6) for x in row] for row in rows] for rows in logits.tolist()],
    }
    Path(__file__).with_suffix(".json").write_text(json.dumps(document) + "\n")


if __name__ == "__main__":
    main()
