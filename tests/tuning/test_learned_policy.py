"""Tests of the learned policy's action space and of loading valid and corrupt weight files."""

from __future__ import annotations

import json
import math
from typing import Any

import pytest

from neuro.tuning.core.ppo_network_inference import (
    FILE_BYTES_MAX,
    Layer,
    WeightsInvalid,
    load_policies,
    read_weights,
    write_weights,
)
from neuro.tuning.core.tuning_policy_interface import (
    CAUTIONS,
    CHOICE_COUNTS,
    INPUT_COUNT,
    RULE,
    STALE_RISKS,
    Action,
    BaselinePolicy,
    Observation,
)

SEEN = Observation(
    origin_work=0.25,
    hits=0.7,
    requests_per_s=12.0,
    budget=0.5,
    refreshed=0.05,
    refreshed_used=0.8,
    fetched=0.02,
    fetched_used=0.4,
    reward=0.01,
)
OUTPUTS = sum(CHOICE_COUNTS)


def make_file(**changed: Any) -> bytes:
    """Build weights: refresh threshold off at a high hit ratio, else 1.6; prefetch 2.5; high HTML
    risk.
    """
    weights = [[0.0] * INPUT_COUNT for _ in range(OUTPUTS)]
    weights[0][3] = 1.0  # the share of hits speaks for `off`
    biases = [0.0] * OUTPUTS
    biases[2], biases[5 + 1], biases[10 + 2] = 0.5, 1.0, 1.0
    biases[13 + 1] = biases[16 + 1] = biases[19 + 1] = 1.0
    text = write_weights(
        "example", [0.0] * INPUT_COUNT, [1.0] * INPUT_COUNT, [Layer(weights, biases)], {}
    )
    return json.dumps(json.loads(text) | changed).encode()


def test_baseline_action_is_neutral() -> None:
    assert BaselinePolicy().advise(SEEN) == RULE
    assert set(RULE.stale_risks) == {1}


def test_an_action_survives_the_way_through_its_choices() -> None:
    for refresh in range(len(CAUTIONS)):
        for stale_risk in range(len(STALE_RISKS)):
            indexes = (refresh, 4 - refresh, stale_risk, 0, 2 - stale_risk, 1)
            assert Action.from_choices(*indexes).to_choices() == indexes


def test_extreme_windows_give_small_numbers() -> None:
    quiet = Observation(
        origin_work=0.0, slowdown=0.0, slowdown_peak=1e9, hits=0.0, requests_per_s=0.0, budget=0.0,
        refreshed=1e9, refreshed_used=0.0, fetched=1e9, fetched_used=0.0, reward=-1e9,
        lost=1e9, validated=(1e9,) * 4,
    )  # fmt: skip
    for seen in (SEEN, quiet):
        vector = seen.to_vector()
        assert len(vector) == INPUT_COUNT
        assert all(abs(value) <= 5 for value in vector)


def test_a_file_says_what_was_written() -> None:
    learned = read_weights(make_file())
    assert learned.name == "example"
    assert learned.advise(SEEN) == Action(
        refresh_threshold=math.inf, prefetch_threshold=2.5, stale_risks=(3, 1, 1, 1)
    )
    few_hits = Observation(
        origin_work=0.25, hits=0.1, requests_per_s=12.0, budget=0.5, refreshed=0.05, refreshed_used=0.8,
        fetched=0.02, fetched_used=0.4, reward=0.01,
    )  # fmt: skip
    assert learned.advise(few_hits).refresh_threshold == 1.6


def test_hidden_layers_are_bent_by_tanh() -> None:
    first = Layer([[2.0] + [0.0] * (INPUT_COUNT - 1)], [0.0])
    second = Layer([[1.0]] * OUTPUTS, [0.0] * OUTPUTS)
    text = write_weights("two", [0.0] * INPUT_COUNT, [1.0] * INPUT_COUNT, [first, second], {})
    scores = read_weights(text.encode()).score([1.0] + [0.0] * (INPUT_COUNT - 1))
    assert scores == pytest.approx([math.tanh(2.0)] * OUTPUTS)


@pytest.mark.parametrize(
    ("changed", "said"),
    [
        ({"format": "neurocache-adviser-9"}, "unsupported policy weights format"),
        ({"means": [0.0]}, "invalid policy weights file"),
        ({"deviations": [0.0] * INPUT_COUNT}, "greater than 0"),
        ({"layers": []}, "layers"),
        ({"layers": [{"weights": [[1.0] * INPUT_COUNT], "biases": [0.0]}]}, "outputs, got 1"),
        ({"means": [math.nan] * INPUT_COUNT}, "not JSON compliant"),
        ({"means": [1e300] * INPUT_COUNT}, "magnitude of at most"),
        ({"means": [10**400] * INPUT_COUNT}, "magnitude of at most"),
        ({"means": ["0"] * INPUT_COUNT}, "expected only numbers"),
        ({"made": {"gain": math.nan}}, "not JSON compliant"),
        ({"made": {"from": "\ud800"}}, "surrogates"),
        ({"layers": 5}, "invalid policy weights file"),
    ],
)
def test_a_corrupt_file_is_rejected(changed: dict[str, Any], said: str) -> None:
    with pytest.raises(WeightsInvalid, match=said):
        read_weights(make_file(**changed))


def test_what_is_no_file_of_ours_is_rejected() -> None:
    for data in (b"", b"[]", b"\xff\xfe", b"[" * 100_000, b" " * (FILE_BYTES_MAX + 1)):
        with pytest.raises(WeightsInvalid):
            read_weights(data)


def test_what_this_package_brings_can_be_used() -> None:
    (learned,) = load_policies()
    assert learned.advise(SEEN).refresh_threshold in CAUTIONS
