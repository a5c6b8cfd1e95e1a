"""The network is GPT-2: names, shapes and logits are those of Hugging Face's GPT2LMHeadModel."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")

import numpy as np
import torch

from neuro.learning.gpt.evaluation import (
    EvaluationResult,
    HitRatioComparison,
    Score,
    compare_hit_ratios,
)
from neuro.learning.gpt.model import Gpt2, GptConfig
from neuro.learning.gpt.onnx_export import write_model
from neuro.learning.gpt.training_loop import cut_windows, fit
from neuro.learning.prefetch.predictors.gpt_predictor import ModelPredictor
from neuro.learning.prefetch.predictors.model_card import ModelCard, ModelInvalid, read_card
from neuro.learning.prefetch.predictors.onnx_inference import SPECIAL_COUNT, OnnxModel
from neuro.learning.train.policy.prediction_annotated_trace import Access

REFERENCE = json.loads((Path(__file__).parent / "gpt2_reference.json").read_text())
"""Made by gpt2_reference.py beside it, with `transformers`."""
TINY = GptConfig(**REFERENCE["config"], dropout=0.0)


def make_weights(shapes: dict[str, list[int]]) -> dict[str, torch.Tensor]:
    """Return deterministic weights, derived from parameter names and indexes."""
    found = {}
    for at, name in enumerate(sorted(shapes)):
        size = int(np.prod(shapes[name]))
        values = np.sin(np.arange(size) * 0.7 + at) * 0.5
        found[name] = torch.tensor(values.reshape(shapes[name]), dtype=torch.float32)
    return found


def make_network() -> Gpt2:
    network = Gpt2(TINY)
    weights = make_weights(REFERENCE["shapes"])
    weights["lm_head.weight"] = weights["transformer.wte.weight"]
    network.load_state_dict(weights)
    return network.eval()


def test_parameters_have_the_names_and_shapes_of_hugging_face() -> None:
    state = {name: list(tensor.shape) for name, tensor in Gpt2(TINY).state_dict().items()}
    assert state.pop("lm_head.weight") == state["transformer.wte.weight"]
    assert state == REFERENCE["shapes"]


def test_the_same_weights_give_the_same_logits() -> None:
    logits = make_network()(torch.tensor(REFERENCE["input_ids"])).detach().numpy()
    np.testing.assert_allclose(logits, REFERENCE["logits"], atol=1e-4, rtol=0)


def test_the_file_gives_the_logits_of_the_last_request() -> None:
    pytest.importorskip("onnxruntime")
    network = make_network()
    card = ModelCard(tuple(f"/{at}" for at in range(TINY.vocab_size - 2)), TINY.n_positions, {})
    expert = OnnxModel(write_model(network, card))
    visits = [[3], [5, 4, 3, 2], list(range(2, 11)) * 3]
    found = expert.score(visits)
    for row, visit in zip(found, visits, strict=True):
        context = torch.tensor([[0, *visit][-TINY.n_positions :]])
        expected = network(context)[0, -1].softmax(-1)
        np.testing.assert_allclose(row, expected.detach().numpy(), atol=1e-5)


def test_a_node_hears_of_urls_that_it_knows() -> None:
    """The model knows paths or hosts with paths, the node whole URLs of one site among several."""
    pytest.importorskip("onnxruntime")
    names = ["b.test/" if at == 3 else f"/{at}" for at in range(TINY.vocab_size - 2)]
    model = OnnxModel(write_model(make_network(), ModelCard(tuple(names), TINY.n_positions, {})))
    expert = ModelPredictor(model)
    for at in range(TINY.vocab_size - 2):
        expert.observe(1, f"https://a.test/{at}", at, 100 + at)
        expert.observe(2, "https://b.test/", at, 7)
    expert.observe(0, "https://a.test/1", 99, 1)
    found = expert.candidates(p_min=0.0)
    expected = model.predict([[*range(2, 5), 1, *range(6, 13)][-12:], [5] * 11], 5)
    assert [
        (client, each.url.removeprefix("https://a.test"), each.p) for client, each in found
    ] == [
        (client, "https://b.test/" if name == "b.test/" else name, p)
        for client, guesses in enumerate(expected, 1)
        for name, p in guesses
        if client == 1 or name == "b.test/"
    ]
    assert all(
        each.size_bytes == 7 or each.url.endswith(str(each.size_bytes - 100)) for _, each in found
    )
    assert expert.candidates() == [], "there was no request since"


def test_a_corrupt_file_is_rejected_by_name() -> None:
    pytest.importorskip("onnxruntime")
    card = ModelCard(("/a",) * (TINY.vocab_size - 2), TINY.n_positions, {})
    model = write_model(make_network(), card)
    assert read_card(model) == card
    for damaged in (b"", b"x", model[:100], model[:-7], b"\xff" * 200, model[60:]):
        with pytest.raises(ModelInvalid):
            OnnxModel(damaged)
    with pytest.raises(ModelInvalid, match="does not match its hash"):
        OnnxModel(model, name="0" * 64)


@pytest.mark.slow
def test_it_learns_what_counts_of_pairs_cannot_see() -> None:
    """Each visit repeats its first request after three others: the last two say nothing about it."""
    torch.set_num_threads(1)
    random = np.random.default_rng(0)
    visits = []
    for _ in range(400):
        first = random.integers(2, 7)
        visits.append(np.array([0, first, *random.integers(7, 12, 3), first]))
    network = fit(
        visits, GptConfig(vocab_size=12, n_positions=8, n_embd=32, dropout=0.0), epochs=12
    )
    requested = torch.tensor([[0, 4, 8, 8, 9], [0, 6, 11, 7, 9]])
    assert network(requested)[:, -1].argmax(-1).tolist() == [4, 6]


@pytest.mark.parametrize(
    ("gains", "is_won"),
    [
        ([0.01, 0.02, 0.01, 0.02, 0.01], True),
        ([0.09, -0.05, 0.04, -0.02, 0.0], False),  # as much on average, but by chance
        ([0.0] * 5, False),
        ([0.3, 0.3], False),  # too few to say
    ],
)
def test_model_must_avoid_significantly_more_misses(gains: list[float], is_won: bool) -> None:
    hits = HitRatioComparison.compare([0.5] * len(gains), [0.5 + gain for gain in gains])
    assert (
        EvaluationResult(1, Score(0.1, 0.1), Score(0.9, 0.9), Score(0.9, 0.9), hits).is_improvement
        == is_won
    )
    json.dumps(hits, allow_nan=False)


@pytest.mark.slow
def test_a_model_that_knows_what_counting_cannot_wins_by_hits() -> None:
    """The last URL depends on the first, with three uninformative requests in between."""
    random = np.random.default_rng(1)
    ways = []
    for _ in range(900):
        entrance = int(random.integers(8))
        ways.append([entrance, *random.integers(8, 40, 3).tolist(), 40 + entrance])
    config = GptConfig(vocab_size=48 + SPECIAL_COUNT, n_positions=8, n_embd=32, dropout=0.0)
    known = [np.array([0, *(SPECIAL_COUNT + page for page in way)]) for way in ways[:500]]
    card = ModelCard(tuple(f"/{page}" for page in range(48)), 8, {})
    expert = ModelPredictor(OnnxModel(write_model(fit(known, config, epochs=25), card)))
    visits = [
        Access(400.0 * client + 5 * step, str(client), f"http://a.test/{page}", 1, True)
        for client, way in enumerate(ways[500:], 1)
        for step, page in enumerate(way)
    ]
    assert compare_hit_ratios(visits, 500, expert).lower > 0


@pytest.mark.parametrize("length", [1, 2, 8, 9, 10, 13, 40])
def test_windows_hold_every_request_of_a_visit(length: int) -> None:
    visit = np.arange(length)
    windows = cut_windows([visit], 8)
    targets = {int(token) for window in windows for token in window[1:] if token >= 0}
    assert targets == set(range(1, length))
