"""PPO takes over the prefetch decision of a running edge when it beats the baseline rule."""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from neuro.config.sections.prediction import PredictionConfig
from neuro.learning.prefetch.predictors.online_predictor import Candidate
from tests.support.prefetch import GENEROUS, OWN, Certain, request_many

GROUPS = 40
GROUP_SIZE = 5
STEP_S = 0.08
LAG_STEPS = 5
"""Steps from a prediction to the request of its pages."""


def list_targets(kind: str, group: int) -> list[bytes]:
    return [f"/{kind}/{group % GROUPS}-{number}".encode() for number in range(GROUP_SIZE)]


class Outdated(Certain):
    """Predictor that is as sure of images that clients no longer request as of the next pages."""

    def candidates(self, client: int, _: float) -> list[Candidate]:
        is_start, group = self.last[client].partition("/start/")[1:]
        if not is_start:
            return []
        targets = zip(*(list_targets(kind, int(group)) for kind in ("image", "page")), strict=True)
        return [
            Candidate(f"http://site.test{target.decode()}", 0.9, 4, "rule")
            for target in itertools.chain(*targets)
        ]


@pytest.mark.slow
async def test_ppo_learns_to_prefetch_only_what_clients_request(
    origin: Any, start_edge: Any
) -> None:
    for group in range(GROUPS):
        origin.gives(b"/start/%d" % group, b"menu", b"Cache-Control: max-age=9000")
        for kind, media_type in (("page", b"text/html"), ("image", b"image/png")):
            for target in list_targets(kind, group):
                origin.gives(
                    target, b"body", b"Cache-Control: max-age=2", b"Content-Type: " + media_type
                )
    parameters = replace(GENEROUS.parameters, refresh_threshold=float("inf"))
    settings = replace(GENEROUS, parameters=parameters, config=PredictionConfig(time_scale=150))

    async def visit_all() -> Counter[bytes]:
        """Visit each group once, and count the prefetches at the origin by kind."""
        first = len(origin.requests)
        for group in range(GROUPS):
            targets = [*list_targets("page", group - LAG_STEPS), b"/start/%d" % group]
            await request_many(edge, f"127.0.2.{group + 1}", targets, 1)
            await asyncio.sleep(STEP_S)
        own = (each for each in origin.requests[first:] if each.get(OWN[0]) == OWN[1])
        return Counter(each.target.split(b"/")[1] for each in own)

    async with start_edge(origin.url, prediction=settings) as edge, asyncio.timeout(180):
        edge.service.prediction.worker._predictor = Outdated()
        learner = edge.service.prediction.policy.learner
        for group, client in itertools.product(range(GROUPS), (1, 2)):  # Makes the URLs eligible.
            targets = [*list_targets("page", group), *list_targets("image", group)]
            await request_many(edge, f"127.0.1.{client}", targets, 1)
            await asyncio.sleep(STEP_S / 4)
        assert learner.status().policy == "baseline"
        total = fetched = await visit_all()
        while fetched[b"image"] or fetched[b"page"] < GROUPS * GROUP_SIZE / 4:
            fetched = await visit_all()
            total += fetched
    status = learner.status()
    assert total[b"image"], "the baseline rule prefetched images at first"
    assert (status.policy, status.updates > 0) == ("learned", True)
    assert status.learned.reward > status.baseline.reward
