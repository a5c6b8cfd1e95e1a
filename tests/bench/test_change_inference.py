"""Content changes are inferred from the response sizes in an access log."""

from __future__ import annotations

import pytest

from bench.simulation.change_inference import infer_changes
from bench.simulation.prediction_annotated_trace import Access

EDIT_S = 99


@pytest.mark.parametrize(
    ("url", "sizes", "changed_after"),
    [
        ("/page", [0, 900, 950, 950], {1}),
        ("/page", [900, 903, 898, 910], set()),  # A random token.
        ("/page", [100, 400, 100, 400], set()),  # Two content codings.
        ("/page", [900, 950, 900, 950], {EDIT_S}),  # Rotating content.
        ("/page", [900, 950, 990, 850, 800], {EDIT_S}),
        ("/a.png", [900, 900, 800], set()),  # An aborted download.
        ("/a.png", [900, 800, 800], {0}),
    ],
)
def test_changes_are_inferred_from_sizes(
    url: str, sizes: list[int], changed_after: set[int]
) -> None:
    accesses = [Access(at, "", url, size, url == "/page") for at, size in enumerate(sizes)]
    assert {int(at_s) for at_s in infer_changes(accesses, [EDIT_S]).get(url, [])} == changed_after
