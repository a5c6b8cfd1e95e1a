"""Content changes are inferred from the response sizes in an access log."""

from __future__ import annotations

import pytest

from neuro.learning.train.simulation.change_inference import infer_changes
from neuro.learning.train.simulation.prediction_annotated_trace import Access


@pytest.mark.parametrize(
    ("url", "sizes", "changes"),
    [
        ("/page", [100, 0, 101, 101], [1.0]),
        ("/page", [100, 400, 100, 400], []),  # Two content codings.
        ("/a.png", [100, 90, 100], []),  # An aborted download.
        ("/a.png", [100, 90, 90], [0.5]),
    ],
)
def test_changes_are_inferred_from_sizes(url: str, sizes: list[int], changes: list[float]) -> None:
    accesses = [Access(at, "", url, size, url == "/page") for at, size in enumerate(sizes)]
    assert infer_changes(accesses).get(url, []) == changes
