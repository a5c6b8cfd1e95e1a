"""Keeps a cluster's background checks to one at a time, and passes notices between its nodes.

Each node checks the keys that it owns. Before a request, it leases the origin from the site's
*coordinator*, which is the owner of its front page. Nothing touches consensus. If the coordinator
stays unreachable but remains a member, a node only limits its own checks.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from typing import TYPE_CHECKING, Final, Literal
from weakref import WeakValueDictionary

import msgpack

from neuro.engine.cache import Outcome
from neuro.engine.http.headers import Headers
from neuro.util.service import Service, cancel_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.edge.peers.service import PeerService
    from neuro.engine.client_exchange import ClientExchange

    FindCoordinator = Callable[[], int | None]
    OnNotice = Callable[[str, str, int | bytes], None]

PATH: Final = b"/checks"
LEASE_S: Final = 10.0
"""Time after which a lease ends unless its holder extends it, in case its release is lost."""
UNREACHABLE_S: Final = 15.0
"""How long a node waits for an unreachable coordinator. A failed one is replaced sooner."""
POLL_S: Final = 0.5
"""How long a request for a lease waits, which must be less than the timeout for peers."""
MESSAGE_BYTES_MAX: Final = 4_096
_BUSY: Final = 409

Notice = Literal["sample", "check_all", "flood", "changed", "opened", "paused"]
"""What a node reports about a site. `opened` has a cache key, and `paused` has seconds."""


class Coordination(Service):
    """One node's leases and notices."""

    def __init__(self, peers: PeerService | None, on_notice: OnNotice, slots: int) -> None:
        """Create the service.

        Args:
            on_notice: Receives the site's name, the `Notice` and its argument, from any node.
            slots: Concurrent checks per origin. It exceeds 1 only if a log is replayed faster.
        """
        self.slots = slots
        self._peers, self._on_notice = peers, on_notice
        self._origins: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._leases: dict[int, tuple[asyncio.Semaphore, asyncio.TimerHandle]] = {}
        self._sending: set[asyncio.Task[int]] = set()
        self._unreachable_since_s: dict[int, float] = {}
        if peers is not None:
            peers.handlers[PATH] = self._receive

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        await self._flush()  # Otherwise, the other nodes would wait for a lease to expire.
        await cancel_tasks(*self._sending)
        for lease in [*self._leases]:
            self._release(lease)

    def list_peers(self) -> list[int]:
        """Return the other nodes of this node's sharing group."""
        return [] if self._peers is None else [*self._peers.list_peers()]

    @contextlib.asynccontextmanager
    async def lease(self, origin: str, find_coordinator: FindCoordinator) -> AsyncIterator[None]:
        """Wait until no node checks an origin. The coordinator is None if it is this node."""
        while (node := find_coordinator()) is not None:
            lease = secrets.randbits(63)
            # A separate semaphore, because two nodes may each coordinate a site of this origin.
            async with self._open(f"{node} {origin}"):
                extending = asyncio.create_task(self._keep_extending(node, origin, lease))
                try:
                    if await self._request_lease(node, origin, lease, find_coordinator):
                        yield
                        await self._flush()  # The next holder must know of a pause.
                        return
                finally:
                    extending.cancel()
                    self._send_soon(node, origin, "release", lease)
        async with self._open(origin):
            yield
            await self._flush()

    def notify(self, site: str, notice: Notice, argument: int | bytes = 0) -> None:
        """Pass a notice to all nodes, including this one. It is not retried.

        `opened` stays in the sharing group, because it is sent for single pages.
        """
        peers = self._peers
        for node in peers.list_members() if peers and notice != "opened" else self.list_peers():
            self._send_soon(node, site, notice, argument)
        self._on_notice(site, notice, argument)

    def _open(self, origin: str) -> asyncio.Semaphore:
        return self._origins.setdefault(origin, asyncio.Semaphore(self.slots))

    async def _request_lease(
        self, node: int, origin: str, lease: int, find_coordinator: FindCoordinator
    ) -> bool:
        """Wait until a check may be sent. Returns False if the coordinator has changed."""
        while find_coordinator() == node:
            status = await self._send(node, origin, "acquire", lease)
            if not status:
                now_s = asyncio.get_running_loop().time()
                if now_s - self._unreachable_since_s.setdefault(node, now_s) >= UNREACHABLE_S:
                    return True
                await asyncio.sleep(POLL_S)
            elif status != _BUSY:
                return True
        return False

    async def _keep_extending(self, node: int, origin: str, lease: int) -> None:
        while True:
            await asyncio.sleep(LEASE_S / 4)
            self._send_soon(node, origin, "extend", lease)

    async def _flush(self) -> None:
        if self._sending:
            await asyncio.wait(self._sending, timeout=POLL_S)

    def _send_soon(self, node: int, *message: object) -> None:
        self._sending.add(task := asyncio.create_task(self._send(node, *message)))
        task.add_done_callback(self._sending.discard)

    async def _send(self, node: int, *message: object) -> int:
        """Return the status of the peer's response, or 0 if there is none."""
        assert self._peers is not None
        body = msgpack.packb(message)
        response = await self._peers.request(node, "control", PATH, (), b"POST", body=body)
        if response is None:
            return 0
        response.close()
        self._unreachable_since_s.pop(node, None)
        return response.status

    async def _receive(self, exchange: ClientExchange) -> None:
        body, status = b"", 200
        async for chunk in exchange.read_body():
            body = (body + chunk)[:MESSAGE_BYTES_MAX]
        try:
            message = msgpack.unpackb(body)
        except ValueError:
            message = None
        match message:
            case [str(origin), "acquire", int(lease)]:
                status = 200 if await self._try_acquire(origin, lease) else _BUSY
            case [str(), "extend", int(lease)]:
                self._try_extend(lease)
            case [str(), "release", int(lease)]:
                self._release(lease)
            case [str(site), str(notice), int(argument) | bytes(argument)]:
                self._on_notice(site, notice, argument)
            case _:
                status = 400
        exchange.send_bytes(status, Headers(), b"", outcome=Outcome.BYPASS)

    async def _try_acquire(self, origin: str, lease: int) -> bool:
        if self._try_extend(lease):  # The response to an earlier request was lost.
            return True
        semaphore = self._open(origin)
        try:
            async with asyncio.timeout(POLL_S):
                await semaphore.acquire()
        except TimeoutError:
            return False
        self._release(lease)
        self._hold(lease, semaphore)
        return True

    def _try_extend(self, lease: int) -> bool:
        if (held := self._leases.get(lease)) is not None:
            held[1].cancel()
            self._hold(lease, held[0])
        return held is not None

    def _hold(self, lease: int, semaphore: asyncio.Semaphore) -> None:
        timer = asyncio.get_running_loop().call_later(LEASE_S, self._release, lease)
        self._leases[lease] = semaphore, timer

    def _release(self, lease: int) -> None:
        if (held := self._leases.pop(lease, None)) is not None:
            held[0].release()
            held[1].cancel()
