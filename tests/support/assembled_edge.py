"""An edge with the features that serve requests, assembled as in a node but without its ports."""

from __future__ import annotations

import contextlib
import os
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

from neuro.cluster.coordination.member_calls import Calls
from neuro.edge.feature import Features
from neuro.edge.peers.service import PeerServiceParts
from neuro.edge.service import EdgeService
from neuro.engine.settings import EdgeSettings
from neuro.engine.storage import ObjectStore
from neuro.features.explain.feature import ExplainFeature
from neuro.features.freshness.feature import FreshnessFeature
from neuro.features.learning.feature import PredictionFeature
from neuro.features.purge.feature import PurgeFeature
from neuro.server.assembly import FEATURES, NodeParts, start_features
from neuro.telemetry.schemas.counters import EdgeStats, OriginStats
from neuro.util.clock import Clock, SystemClock
from tests.support.waiting import DEADLINE_S

_IN_MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
"""Where the purge log goes, so that thousands of tests do not wait for its fsync."""
NODE_FEATURES = ("DnsFeature", "RolloutFeature", "TlsFeature", "TrainingFeature")
"""These need a node's whole configuration."""


def _assign_none(**_: bool) -> Iterator[None]:
    return iter(())


class AssembledEdge(EdgeService):
    """An edge that serves while it is entered, with short names for the parts of its features."""

    def __init__(
        self,
        settings: EdgeSettings,
        store: ObjectStore,
        *,
        clock: Clock | None = None,
        peers: PeerServiceParts | None = None,
        **options: Any,
    ) -> None:
        self.features = Features()
        self._node = 1 if peers is None else peers.node
        super().__init__(settings, store, self.features, clock=clock or SystemClock(), **options)
        if peers is not None:
            self.enable_peer_sharing(peers)

    async def _lifespan(self) -> AsyncIterator[None]:
        async with (
            contextlib.AsyncExitStack() as requests,
            contextlib.AsyncExitStack() as services,
        ):
            await anext(edge := super()._lifespan())
            requests.push_async_callback(lambda: anext(edge, None))
            temporary = requests.enter_context(tempfile.TemporaryDirectory(dir=_IN_MEMORY))
            directory = self.data_dir or Path(temporary)
            node = self._node
            parts = SimpleNamespace(
                config=SimpleNamespace(
                    node=SimpleNamespace(data_dir=directory, id=node),
                    cluster=SimpleNamespace(leave_on_shutdown=False),
                ),
                edge=self,
                control=None,
                calls=Calls(node) if self.peers is None else self.peers.calls,
                features=self.features,
                is_read_only=False,
            )
            kinds = (kind for kind in FEATURES if kind.__name__ not in NODE_FEATURES)
            await start_features(kinds, cast("NodeParts", parts), services, requests)
            self.freshness = self.features[FreshnessFeature]
            # Probes would race with the requests that a test counts. Real nodes test the watchers.
            requests.enter_context(patch.object(self.freshness.watchers, "_assign", _assign_none))
            self.learning = self.features[PredictionFeature]
            self.prediction = self.learning.pipeline
            self.explainer = self.features[ExplainFeature]
            self.purger = self.features[PurgeFeature].purger
            await self.purger.wait_for_recovery_scan()
            await requests.enter_async_context(self.serve())
            yield

    async def reload(self, settings: EdgeSettings) -> None:
        commit = await self.prepare(settings)
        commit()
        await self.settle()

    def wait_for_engine(self) -> None:
        """Block until each engine thread has finished the current iteration of its event loop.

        A thread sends a response first, and then counts it, records it and releases its objects.
        """
        deadline = time.monotonic() + DEADLINE_S
        self.engine.probe_threads(1)
        for _ in range(2):  # The first probe may be handled within the current iteration.
            pause_s = 0.000_05
            while thread := self.engine.probe_threads(1):
                assert time.monotonic() < deadline, f"engine thread {thread} is blocked"
                time.sleep(pause_s)
                pause_s *= 1.5

    def stats(self) -> EdgeStats:
        self.wait_for_engine()
        return super().stats()

    def upstream_stats(self) -> dict[str, OriginStats]:
        self.wait_for_engine()
        return super().upstream_stats()
