"""Automatic fine-tuning of GPT-2 on the sessions that the cluster has recorded.

Once there is enough data, a node that can train claims the role of *trainer*. The claim ends with
the node's membership lease, or when it can no longer train, and another node then takes over. A
node without peers has no lease, and is the trainer without a claim. The trainer publishes its state
through the replicated store, and the other nodes display that state. A finished job is repeated
only when there are enough new page views. `neuro.features.learning.train.service` runs the job, and
`model_sync` distributes the new model if it is better.
"""

from __future__ import annotations

import asyncio
import json
import logging
import time
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.cluster.metadata.access_patterns import TICKS_PER_S
from neuro.engine.cache.key import both_schemes
from neuro.errors import NeuroCacheError
from neuro.features.learning.counts.erasure import read_erasures
from neuro.features.learning.gpt.model_file import EXAMPLES_MAX
from neuro.features.learning.gpt.model_store import ModelStore
from neuro.features.learning.train.service import TaskStatus, TrainingResult
from neuro.util.ml_runtime_loader import explain_missing
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import finish_in_thread, sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
    from pathlib import Path

    from neuro.cluster.coordination.control_plane import ClusterControlPlane
    from neuro.cluster.metadata.access_patterns import AccessPattern
    from neuro.cluster.metadata.control_plane_interfaces import NodeInfo
    from neuro.features.learning.counts.erasure import Erasure
    from neuro.features.learning.predictor import Predictor
    from neuro.features.learning.status.prediction import TrainingState
    from neuro.features.learning.train.model_sync import ModelSync
    from neuro.features.learning.train.service import TrainingService

_log = logging.getLogger("neuro.learning")

PAGE_VIEWS_MIN: Final = 2_000
"""The number of new page views that the cluster must record before GPT-2 is fine-tuned. Sessions
with only one page view do not count.
"""
NEW_SHARE_MIN: Final = 0.25
"""The new page views that are needed to fine-tune GPT-2 again, as a fraction of those that the last
training job used.

For example, after a job with 40,000 page views, the next one needs 10,000 new ones instead of
`PAGE_VIEWS_MIN`.
"""
POLL_S: Final = 2.0
_REST_S: Final = 0.0005
_SESSIONS_AT_ONCE: Final = 16
_LINKED_PAGES_MAX: Final = 4_096
_NAME: Final = "models/training"
_TRAINER: Final = "models/trainer"
_CONSTANT_DETAILS: Final = {"collecting": "", "training": "in progress"}
"""The status texts that the training node publishes to the cluster in these states, instead of its
progress. That changes all the time, and would fill the replicated log.
"""


class _Shared(NamedTuple):
    """The state of GPT-2 fine-tuning that the training node publishes to the other cluster
    nodes.
    """

    state: TrainingState = "collecting"
    detail: str = ""
    sequence: int = 0
    """The sequence number of the last batch of recorded sessions that a finished training job has
    used. Only later batches count as new data.
    """
    required: int = PAGE_VIEWS_MIN


class GptTask(Service):
    """Supplies the recorded sessions for fine-tuning GPT-2 in a child process, and activates the
    result on all nodes if it is better. It also elects the one node that trains. It implements
    `TrainingTask`.
    """

    name = "gpt"
    title = "GPT-2 fine-tuning"
    unit = "page views"
    memory_bytes = (320 << 20) + 4_096 * EXAMPLES_MAX

    def __init__(
        self,
        service: TrainingService,
        predictor: Predictor,
        models: ModelSync,
        plane: ClusterControlPlane | None,
    ) -> None:
        """Create the task that fine-tunes GPT-2. `plane` gives access to the sessions that the
        cluster has recorded, and is None if there are none.
        """
        self._service = service
        self._predictor = predictor
        self._models = models
        self._plane = plane
        self._patterns = None if plane is None else plane.patterns
        self._is_trainer = False
        self._missing = explain_missing("torch", "onnxruntime")
        self._collected = 0
        self._counted_after = 0
        self._counted_until = 0
        """The sequence number of the last batch of recorded sessions whose page views are counted
        in `_collected`. The count starts after the batch `_counted_after`.
        """
        self._job_sequence = 0
        self._job_rival = ""
        self._writing = asyncio.Lock()

    async def _lifespan(self) -> AsyncIterator[None]:
        """While the service runs, count the page views that are available for fine-tuning GPT-2. If
        this node is the one that trains, publish its state to the cluster.
        """
        async with run_tasks(self._run):
            yield

    def status(self) -> TaskStatus:
        """Return how many new page views are available for fine-tuning GPT-2. If another node
        trains for the cluster, the result also has that node's state.
        """
        shared = self._read_shared()
        error = self._missing or self._predictor.model.describe()["error"]
        collected = self._collected if self._counted_after == shared.sequence else 0
        is_active = bool(self._models.active_name) and not error
        status = TaskStatus(collected, shared.required, is_active)
        if self._missing:
            return status._replace(standby_reason=error, standby_state="unavailable")
        if self._patterns is None:
            reason = "no sessions are recorded with `--no-cluster` or `patterns.enabled = false`"
            return status._replace(standby_reason=reason)
        trainer = self._find_trainer()
        if trainer is None or trainer == self._models.node_id:
            is_elected = trainer is not None and self._is_trainer
            is_due = collected >= shared.required
            is_choosing = is_due and not is_elected and self._service.can_run(self)
            reason = "choosing a node to train" if is_choosing else ""
            return status._replace(standby_reason=reason, load_error=error)
        detail = shared.detail or f"{collected:,} of {shared.required:,} {self.unit}"
        return status._replace(
            standby_reason=f"{detail}; node {trainer} trains for the cluster",
            standby_state=shared.state,
            load_error=error,
        )

    async def prepare(self, directory: Path) -> Sequence[str]:
        """Write the recorded page views to `directory` as a JSON access log, together with the
        pages' links, and return the command-line arguments of the process that fine-tunes GPT-2.
        """
        self._job_sequence, views = self._read_views(0, views_min=1)
        self._job_rival = self._models.active_name
        log = directory / "sessions"
        viewed: dict[str, None] = {}

        def write() -> None:
            with log.open("w", encoding="ascii") as file:
                for client, at_s, url in views:
                    viewed[url] = None
                    line = {"client": client.hex(), "ts": at_s, "url": url}
                    file.write(json.dumps(line | {"method": "GET", "status": 200}) + "\n")

        await finish_in_thread(write)
        links = await self._read_links(list(viewed)[-_LINKED_PAGES_MAX:])
        await finish_in_thread(lambda: (directory / "links").write_text(json.dumps(links)))
        rival = ["--active", str(self._models.active_file)] if self._job_rival else []
        return ["--models", str(directory), "--links", str(directory / "links"), *rival, str(log)]

    async def accept(self, result: dict[str, Any], directory: Path) -> TrainingResult:
        """Add a fine-tuned GPT-2 to the cluster if it has beaten the current model in the test.

        It is also activated on all nodes, unless another model was activated during the training.
        """
        report = result["report"]
        if report["is_won"]:
            data = await asyncio.to_thread(ModelStore(directory).read, result["name"])
            is_unchanged = self._models.active_name == self._job_rival
            await self._models.add(data, should_activate=is_unchanged)
        required = max(PAGE_VIEWS_MIN, int(NEW_SHARE_MIN * report["page_views"]))
        await self._publish(sequence=self._job_sequence, required=required)
        return TrainingResult(report["is_won"], report["summary"])

    # ------------------------------------------------------------- helpers

    async def _run(self) -> None:
        await self._models.table.wait_current()
        while True:
            await sleep_until_tick(POLL_S)
            shared = self._read_shared()
            await self._count(shared)
            has_begun = shared != _Shared() or self._collected >= shared.required
            if has_begun:
                self._is_trainer = await self._claim()
            else:
                self._is_trainer = False
            if self._is_trainer:
                await self._publish_own_state()

    async def _publish_own_state(self) -> None:
        own = next(each for each in self._service.describe() if each["name"] == self.name)
        detail = _CONSTANT_DETAILS.get(own["state"], own["detail"])
        await self._publish(state=own["state"], detail=detail)

    async def _read_links(self, pages: list[str]) -> dict[str, list[str]]:
        """Return the links of each page as this node's predictor knows them, for training.

        The recorded sessions do not include links. A link to a URL that the predictor does not know
        is an empty string.
        """
        links = {}
        urls = self._predictor.navigation.urls
        for count, name in enumerate(pages, 1):
            page = self._predictor.objects.find(name.encode("latin-1"))
            if page is not None:
                targets = urls.list_links(page)
                links[name] = [each.key.decode("latin-1") if each else "" for each in targets]
            if count % _SESSIONS_AT_ONCE == 0:
                await asyncio.sleep(0)
        return links

    def _find_trainer(self) -> int | None:
        """Return the ID of the node that fine-tunes GPT-2 for the cluster, or None if no live node
        has claimed that role.
        """
        if self._plane is None:
            return None
        if not self._plane.has_peers:
            return self._models.node_id
        claim = self._models.table.get(_TRAINER)
        if not claim:
            return None
        nodes = self._plane.metadata.nodes()
        return next((node.id for node in nodes if _make_claim(node) == claim), None)

    async def _claim(self) -> bool:
        """Claim the role of the one node that fine-tunes GPT-2 if it is vacant, or give it up if
        this node can no longer train. Returns whether this node holds the role.

        Several nodes may write their claims at the same time, and the last write wins. A node that
        has just written one therefore returns False, and reads the winner at its next call.
        """
        if self._plane is None:
            return False
        if not self._plane.has_peers:
            return self._service.can_run(self)
        own = self._plane.membership.own
        if own is None:
            return False
        trainer = self._find_trainer()
        if trainer is None:
            if self._service.can_run(self):
                await self._put(_TRAINER, _make_claim(own))
            return False
        if trainer != own.id:
            return False
        if not self._service.can_run(self):
            await self._put(_TRAINER, None)
            return False
        return True

    async def _count(self, shared: _Shared) -> None:
        """Count the page views in newly recorded sessions, until there are enough to fine-tune
        GPT-2.

        Sessions with only one page view do not count.
        """
        if self._counted_after != shared.sequence:
            self._collected = 0
            self._counted_after = self._counted_until = shared.sequence
        if self._patterns is None or self._patterns.last_sequence <= self._counted_until:
            return
        missing_count = shared.required - self._collected
        if missing_count > 0:
            last_sequence, views = self._read_views(self._counted_until, views_min=2)
            new_count = await asyncio.to_thread(_count_items, islice(views, missing_count))
            self._collected += new_count
            self._counted_until = last_sequence

    def _read_views(
        self, after: int, *, views_min: int
    ) -> tuple[int, Iterator[tuple[bytes, float, str]]]:
        """Read the page views that the cluster has recorded as training data.

        Args:
            after: Only batches of sessions with a higher sequence number are read.
            views_min: Sessions with fewer page views are skipped.

        Returns:
            The last batch's sequence number, and an iterator over the views that may be consumed in
            another thread.
        """
        if self._patterns is None:
            return after, iter(())
        recent = chain.from_iterable(self._patterns.recent(after))
        sessions = (each for each in recent if len(each.urls) >= views_min)
        erasures = read_erasures(self._models.table)
        return self._patterns.last_sequence, find_page_views(sessions, erasures)

    def _read_shared(self) -> _Shared:
        return _Shared(*json.loads(self._models.table.get(_NAME) or b"[]"))

    async def _publish(self, **changes: Any) -> None:
        async with self._writing:
            current = self._read_shared()
            changed = current._replace(**changes)
            if changed != current:
                await self._put(_NAME, json.dumps(changed).encode())

    async def _put(self, name: str, value: bytes | None) -> None:
        try:
            await self._models.table.put(name, value)
        except (OSError, NeuroCacheError) as error:
            _log.debug("publishing training state failed", extra={"reason": str(error)})


def _count_items(items: Iterable[object]) -> int:
    return sum(1 for _ in items)


def _make_claim(node: NodeInfo) -> bytes:
    return b"%d %d" % (node.id, node.epoch)


def find_page_views(
    sessions: Iterable[AccessPattern], erasures: Sequence[Erasure]
) -> Iterator[tuple[bytes, float, str]]:
    """Yield the client ID, Unix time and URL of each page view in recorded sessions, except for the
    URLs that an operator has erased since.

    The iterator sleeps regularly, to release the GIL for the event loop.
    """
    prefixes = [
        (start, each.at_s)
        for each in erasures
        for start in both_schemes(each.prefix.encode("latin-1", "replace"))
    ]
    for count, session in enumerate(sessions, 1):
        erased = tuple(start for start, at_s in prefixes if session.started_s <= at_s)
        for key, ticks in zip(session.urls, session.times, strict=True):
            if not key.startswith(erased):
                at_s = session.started_s + ticks / TICKS_PER_S
                yield session.client_id, at_s, key.decode("latin-1")
        if count % _SESSIONS_AT_ONCE == 0:
            time.sleep(_REST_S)
