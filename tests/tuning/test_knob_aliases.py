"""Former knob names are accepted as input and reported under their current names."""

from __future__ import annotations

import pytest

from neuro.tuning.core.knobs import Knobs


@pytest.mark.parametrize(
    ("former", "current"),
    [
        ("origin_price", "origin_cost"),  # dialect: ok
        ("refresh_caution", "refresh_threshold"),  # dialect: ok
        ("prefetch_caution", "prefetch_threshold"),  # dialect: ok
        ("own_requests", "prefetch_requests"),  # dialect: ok
        ("own_bytes", "prefetch_bytes"),  # dialect: ok
    ],
)
def test_a_former_name_sets_and_resets_the_knob(former: str, current: str) -> None:
    knobs = Knobs(0)
    knobs.change({former: 3}, [], 1)
    assert knobs[current] == 3
    assert [decision.knob for decision in knobs.pop_decisions()] == [current]
    knobs.change({}, [former], 2)
    assert knobs.is_free(current)
