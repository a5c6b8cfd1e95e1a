"""Tests of the learned policy's action space and of loading valid and corrupt weight files."""

from __future__ import annotations

import json
import math
from typing import Any

import pytest

from neuro.tuning.core.learned_policy import (
    FILE_BYTES_MAX,
    AdviserInvalid,
    Layer,
    load_advisers,
    read_adviser,
    write_adviser,
)
from neuro.tuning.core.policy_api import (
    CAUTIONS,
    CHOICE_COUNTS,
    DARINGS,
    INPUT_COUNT,
    RULE,
    Action,
    Observation,
    Rule,
)

SEEN = Observation(
    origin_work=0.25,
    hits=0.7,
    requests_per_s=12.0,
    purse=0.5,
    renewed=0.05,
    renewed_used=0.8,
    fetched=0.02,
    fetched_used=0.4,
    earned=0.01,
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
    text = write_adviser(
        "example", [0.0] * INPUT_COUNT, [1.0] * INPUT_COUNT, [Layer(weights, biases)], {}
    )
    return json.dumps(json.loads(text) | changed).encode()


def test_the_rule_has_no_opinion() -> None:
    assert Rule().advise(SEEN) == RULE
    assert set(RULE.darings) == {1}


def test_an_action_survives_the_way_through_its_choices() -> None:
    for refresh in range(len(CAUTIONS)):
        for daring in range(len(DARINGS)):
            places = (refresh, 4 - refresh, daring, 0, 2 - daring, 1)
            assert Action.from_choices(*places).to_choices() == places


def test_extreme_windows_give_small_numbers() -> None:
    quiet = Observation(
        origin_work=0.0, slowdown=0.0, slowdown_peak=1e9, hits=0.0, requests_per_s=0.0, purse=0.0,
        renewed=1e9, renewed_used=0.0, fetched=1e9, fetched_used=0.0, earned=-1e9,
        lost=1e9, validated=(1e9,) * 4,
    )  # fmt: skip
    for seen in (SEEN, quiet):
        vector = seen.to_vector()
        assert len(vector) == INPUT_COUNT
        assert all(abs(value) <= 5 for value in vector)


def test_a_file_says_what_was_written() -> None:
    adviser = read_adviser(make_file())
    assert adviser.name == "example"
    assert adviser.advise(SEEN) == Action(
        refresh_threshold=math.inf, prefetch_threshold=2.5, darings=(3, 1, 1, 1)
    )
    few_hits = Observation(
        origin_work=0.25, hits=0.1, requests_per_s=12.0, purse=0.5, renewed=0.05, renewed_used=0.8,
        fetched=0.02, fetched_used=0.4, earned=0.01,
    )  # fmt: skip
    assert adviser.advise(few_hits).refresh_threshold == 1.6


def test_hidden_layers_are_bent_by_tanh() -> None:
    first = Layer([[2.0] + [0.0] * (INPUT_COUNT - 1)], [0.0])
    second = Layer([[1.0]] * OUTPUTS, [0.0] * OUTPUTS)
    text = write_adviser("two", [0.0] * INPUT_COUNT, [1.0] * INPUT_COUNT, [first, second], {})
    scores = read_adviser(text.encode()).score([1.0] + [0.0] * (INPUT_COUNT - 1))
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
def test_a_damaged_file_is_refused(changed: dict[str, Any], said: str) -> None:
    with pytest.raises(AdviserInvalid, match=said):
        read_adviser(make_file(**changed))


def test_what_is_no_file_of_ours_is_refused() -> None:
    for data in (b"", b"[]", b"\xff\xfe", b"[" * 100_000, b" " * (FILE_BYTES_MAX + 1)):
        with pytest.raises(AdviserInvalid):
            read_adviser(data)


def test_what_this_package_brings_can_be_used() -> None:
    (adviser,) = load_advisers()
    assert adviser.advise(SEEN).refresh_threshold in CAUTIONS
