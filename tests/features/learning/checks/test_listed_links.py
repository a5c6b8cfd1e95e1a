"""The order in which the links of viewed pages are checked."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import MagicMock

from neuro.engine.cpu_budget import CpuBudget
from neuro.features.learning.actions.listed_links import QUEUED_MAX, ListedLinks
from neuro.features.learning.checks.queue import CheckQueue


def test_links_of_a_new_view_displace_those_that_have_waited() -> None:
    predictor, slab, checker = MagicMock(), MagicMock(), MagicMock()
    slab.acquire.return_value = None
    checker.plan.queue = queue = CheckQueue()
    links = ListedLinks(predictor, slab, CpuBudget())
    for now_s in range(10):
        checker.listing.entries = keys = [b"/%d/%d" % (now_s, place) for place in range(100)]
        predictor.documents.get_links().list_first.return_value = keys
        predictor.navigation.predict_pages().rank.return_value = [
            (SimpleNamespace(key=key), 1 / (2 + place)) for place, key in enumerate(keys)
        ]
        links.record_view(checker, 1, 1, now_s)
        list(links.queue_links(now_s))
        assert (first := queue.peek()) is not None
        assert first.key == keys[0]
    assert len(queue) == QUEUED_MAX
