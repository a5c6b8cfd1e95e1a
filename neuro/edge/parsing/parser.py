"""The node's side of the parser worker: a bounded queue that sites share round-robin.

The worker starts with the first document. Its CPU time is charged to the budget of learning. It
has the node's priority, because a lower one would leave a saturated node without links and without
comparisons of pages. Its results are untrusted: they cannot name another host, or break out of a
header.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections import OrderedDict, deque
from collections.abc import Callable
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgpack

from neuro.edge.parsing.references import (
    CPU_S_MAX,
    IMAGE_CANDIDATES_MAX,
    LINKS_MAX,
    SEGMENTS_MAX,
    SUBRESOURCES_MAX,
    TASK_CPU_S_MAX,
    URL_LENGTH_MAX,
    Document,
    MainImage,
    References,
)
from neuro.util.bounded_table import BoundedTable
from neuro.util.deadlines import scale_deadline
from neuro.util.key_parts import split_key
from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import keep_running
from neuro.util.worker_process import WorkerProcess, WorkerUnavailable

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.edge.parsing.status import Parsing
    from neuro.engine.cpu_budget import CpuBudget

_log = logging.getLogger("neuro.edge")

QUEUE_BYTES_MAX: Final = 8 << 20
"""Limit on the waiting documents: 32 of the largest, or about 500 compressed pages."""
JOB_BYTES_MIN: Final = 8 << 10
"""What a smaller document counts toward that limit, which thus also bounds their number."""
QUEUE_TIMEOUT_S: Final = scale_deadline(10.0)
"""Bounds the work that remains after a burst of requests."""
JOB_TIMEOUT_S: Final = scale_deadline(30.0)
"""Detects a stopped worker. A running one ends itself after `CPU_S_MAX`."""
RETRY_S: Final = 60.0
"""Time until a worker that could not start, or a body that ended it, is tried again."""
FAILED_MAX: Final = 256
RESULT_BYTES_MAX: Final = 2 << 20
_TASK_ITEMS_MAX: Final = 1_024
_REASON_LENGTH_MAX: Final = 200
_PATH: Final = re.compile(r"/[!-;=?-~]*")
_QUOTABLE: Final = re.compile(rf"[ !#-\[\]-~]{{0,{URL_LENGTH_MAX}}}")
"""Text that needs no escapes in a quoted string of a header (RFC 9110 section 5.6.4)."""
_CANDIDATE: Final = re.compile(r"\S*[^\s,] (?:[0-9]{1,5}w|[0-9.]{1,8}x)?")
"""A URL and its descriptor. After a URL that ends in a comma, browsers would read another URL."""

OnParsed = Callable[[References | None], None]


class _Job(NamedTuple):
    document: Document
    on_parsed: OnParsed
    queued_s: float


class Parser(Service):
    """The queue of a node's parser worker."""

    def __init__(self, cpu: CpuBudget) -> None:
        self.error: str | None = None
        """Why the worker could not start at the last attempt."""
        self._cpu = cpu
        self._worker = WorkerProcess("parser-worker", "neuro.edge.parsing.worker", RESULT_BYTES_MAX)
        self._worker_lock = asyncio.Lock()
        self._sites: OrderedDict[str, deque[_Job]] = OrderedDict()  # The next one is first.
        self._site_bytes: dict[str, int] = {}
        self._size_bytes = 0
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False
        # When to retry, by the body's hash.
        self._failed: BoundedTable[int, float] = BoundedTable(FAILED_MAX)
        self._retry_s = 0.0
        self._counts = {"parsed": 0, "dropped": 0, "failed": 0}

    def submit(self, site: str, document: Document, on_parsed: OnParsed) -> None:
        """Queue a document. Those of one site are parsed in the order of their arrival.

        If the queue is full, the site with the largest part of it loses its newest documents.

        Args:
            on_parsed: Called once, possibly before this returns, unless the parser is stopped. It
                gets None if the document was dropped or could not be parsed.
        """
        if self._is_stopped:
            return
        self._sites.setdefault(site, deque()).append(_Job(document, on_parsed, monotonic()))
        self._account(site, _count_bytes(document))
        while self._size_bytes > QUEUE_BYTES_MAX:
            largest = max(self._site_bytes, key=self._site_bytes.__getitem__)
            self._counts["dropped"] += 1
            self._take(largest, deque.pop).on_parsed(None)
        if self._task is None or self._task.done():
            self._task = keep_running(self._run, "parse documents")

    async def run_task(self, name: str, body: bytes, *arguments: object) -> Any:
        """Run a task of `neuro.edge.parsing.worker` between two documents, and return its result.

        The caller must bound its number of waiting tasks, and validate the result.

        Raises:
            WorkerUnavailable: The worker cannot start.
            ValueError: The input is invalid, or has ended the worker.
        """
        header = msgpack.packb({"name": name, "arguments": arguments})
        cpu_s = TASK_CPU_S_MAX[name]  # A task without a result is charged its limit.
        try:
            reply = await self._run_job(header, body)
            used_s, value = msgpack.unpackb(reply, max_array_len=_TASK_ITEMS_MAX, max_map_len=0)
            cpu_s = min(cpu_s, max(0.0, used_s))
        except WorkerUnavailable:
            raise
        except OSError, TypeError, ValueError:
            value = "parsing exceeded the limit on time or memory"
        self._cpu.charge(cpu_s)
        if isinstance(value, str):
            reason = "".join(filter(str.isprintable, value[:_REASON_LENGTH_MAX]))
            raise ValueError(reason)
        return value

    async def wait_until_idle(self, timeout_s: float) -> bool:
        """Wait until no document is queued or being parsed. Returns False after the timeout."""
        if self._task is not None and not self._task.done():
            await asyncio.wait([self._task], timeout=timeout_s)
        return self._task is None or self._task.done()

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        self._is_stopped = True
        await cancel_tasks(self._task)
        async with self._worker_lock:  # A task may be in progress.
            await self._worker.kill()

    def describe(self) -> Parsing:
        """Return the counters as JSON data."""
        return {"results": dict(self._counts), "worker_starts": self._worker.start_count}

    async def _run(self) -> None:
        while self._sites:
            site = next(iter(self._sites))
            self._sites.move_to_end(site)
            job = self._take(site, deque.popleft)
            found = None
            try:
                if self._may_parse(job):
                    found = await self._parse(job.document)
                    self._counts["failed" if found is None else "parsed"] += 1
                else:
                    self._counts["dropped"] += 1
                    await asyncio.sleep(0)
            finally:
                if not self._is_stopped:
                    with self._cpu:
                        job.on_parsed(found)

    def _may_parse(self, job: _Job) -> bool:
        now_s = monotonic()
        retry_s = max(self._retry_s, self._failed.get(hash(job.document.body), 0))
        is_exhausted = self._cpu.find_essential_share() < 1
        has_timed_out = now_s >= job.queued_s + QUEUE_TIMEOUT_S
        return now_s >= retry_s and not has_timed_out and not is_exhausted

    async def _parse(self, document: Document) -> References | None:
        url = document.url.partition("?")[0]
        header = msgpack.packb((url, document.is_html, document.coding, document.link_headers))
        try:
            reply = await self._run_job(header, document.body)
            with self._cpu:
                cpu_s, found = decode_result(document.url, reply)
        except WorkerUnavailable:
            return None
        except (OSError, ValueError) as error:
            _log.warning("document not parsed", extra={"reason": str(error) or "timeout"})
            self._record_failure(document)
            self._cpu.charge(CPU_S_MAX)
            async with self._worker_lock:
                await self._worker.kill()
            return None
        self._cpu.charge(cpu_s)
        return found

    def _record_failure(self, document: Document) -> None:
        self._failed[hash(document.body)] = monotonic() + RETRY_S

    async def _run_job(self, header: bytes, body: bytes) -> bytes:
        async with self._worker_lock:
            if self._is_stopped or monotonic() < self._retry_s:
                raise WorkerUnavailable(self.error or "has stopped")
            try:
                reply = await self._worker.run(header, body, JOB_TIMEOUT_S)
            except WorkerUnavailable as error:
                _log.warning("parser worker unavailable", extra={"reason": str(error)})
                self.error = str(error)
                self._retry_s = monotonic() + RETRY_S
                raise
            except asyncio.CancelledError:
                await self._worker.kill()  # The next job would read the reply to this one.
                raise
        self.error = None
        if isinstance(reply, str):
            raise OSError(reply)
        return reply

    def _take(self, site: str, pop: Callable[[deque[_Job]], _Job]) -> _Job:
        job = pop(self._sites[site])
        self._account(site, -_count_bytes(job.document))
        if not self._sites[site]:
            del self._sites[site]
            del self._site_bytes[site]
        return job

    def _account(self, site: str, size_bytes: int) -> None:
        self._site_bytes[site] = self._site_bytes.get(site, 0) + size_bytes
        self._size_bytes += size_bytes


def decode_result(url: str, data: bytes) -> tuple[float, References]:
    """Return the worker's CPU time in seconds, and the references of the document at `url`.

    URLs that are too long, on another host or not safe in a header are left out.

    Raises:
        ValueError: The data is not a result, or exceeds the limits of one.
    """
    origin = split_key(url).base

    def is_own(each: Any) -> bool:
        is_local = len(each) <= URL_LENGTH_MAX and each.startswith(origin)
        return is_local and _PATH.fullmatch(each, len(origin)) is not None

    def decode_chain(chain: Any) -> list[str]:
        # An empty string stands for the document itself.
        return [each or url for each in chain if each == "" or is_own(each)]

    def decode_image(fields: Any) -> MainImage | None:
        image = MainImage.from_fields(fields)
        urls = image.list_urls()
        texts = (*urls, image.sizes, image.media_type)
        is_quotable = all(_QUOTABLE.fullmatch(text) for text in texts)
        if not all(_CANDIDATE.fullmatch(" ".join(each)) for each in image.srcset):
            return None
        is_known = image.crossorigin in ("", "anonymous", "use-credentials")
        is_short = len(image.srcset) <= IMAGE_CANDIDATES_MAX
        is_local = bool(urls) and all(map(is_own, urls))
        return image if is_quotable and is_known and is_short and is_local else None

    try:
        cpu_s, links, subresources, chains, image = msgpack.unpackb(
            data, max_array_len=max(LINKS_MAX, SEGMENTS_MAX), max_map_len=0
        )
        if sum(map(len, chains)) > SEGMENTS_MAX:
            raise ValueError("too many segments")
        references = References(
            links=[each for each in links if is_own(each)],
            subresources=[each for each in subresources[:SUBRESOURCES_MAX] if is_own(each)],
            chains=[decode_chain(chain) for chain in chains],
            main_image=decode_image(image) if image else None,
        )
        return min(CPU_S_MAX, max(0.0, cpu_s)), references
    except (TypeError, AttributeError) as error:
        raise ValueError("malformed result") from error


def _count_bytes(document: Document) -> int:
    size_bytes = len(document.url) + len(document.body) + sum(map(len, document.link_headers))
    return max(JOB_BYTES_MIN, size_bytes)
