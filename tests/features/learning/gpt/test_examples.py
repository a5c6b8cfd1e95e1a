"""A training example is labeled with the page that its client views next in the same session."""

from __future__ import annotations

import pytest

pytest.importorskip("numpy", reason="the extra `train` is not installed")

from neuro import native
from neuro.features.learning.gpt.examples import OTHER, View, make_examples

HOME, NEXT, NEW = b"http://site/", b"http://site/next", b"http://site/new"
EARLIER = [
    View(2 * client + step, client, url)
    for client in range(1, 6)
    for step, url in enumerate([HOME, NEXT])
]
"""Visits that make `NEXT` the first candidate after `HOME`."""


@pytest.mark.parametrize(
    ("following", "label", "is_click"),
    [
        pytest.param(View(101, 9, NEXT), 0, True, id="candidate"),
        pytest.param(View(101, 9, NEW), OTHER, True, id="other page"),
        pytest.param(View(101, 9, HOME), OTHER, False, id="reload"),
        pytest.param(View(101, 8, NEXT), OTHER, False, id="other client"),
        pytest.param(View(100 + native.SESSION_GAP_S, 9, NEXT), 0, True, id="longest pause"),
        pytest.param(View(101 + native.SESSION_GAP_S, 9, NEXT), OTHER, False, id="new session"),
    ],
)
def test_label_is_the_next_view_of_the_session(following: View, label: int, is_click: bool) -> None:
    views = [*EARLIER, View(100, 9, HOME), following]
    examples = make_examples(views, {}, lambda index: index == len(EARLIER))
    assert examples.clients.tolist() == [9]
    assert examples.labels.tolist() == [label]
    assert examples.is_click.tolist() == [is_click]


def test_view_without_a_candidate_is_no_example() -> None:
    assert len(make_examples([View(0, 1, HOME)], {}).labels) == 0
