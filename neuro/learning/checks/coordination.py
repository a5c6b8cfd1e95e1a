"""Keeps a cluster's background checks to one at a time, and passes notices between its nodes.

Each node checks the keys that it owns. Before a request, it leases the origin from the site's
*coordinator*, which is the owner of its front page. Nothing touches consensus. If the coordinator
is unreachable, a node only limits its own checks.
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

    from neuro.engine.client_exchange import ClientExchange
    from neuro.peers.service import PeerService

    OnNotice = Callable[[str, str, int | bytes], None]

PATH: Final = b"/checks"
LEASE_S: Final = 30.0
"""Time after which the lease of a node that has failed ends."""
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
        if peers is not None:
            peers.handlers[PATH] = self._receive

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        if self._sending:  # Otherwise, the other nodes would wait for a lease to expire.
            await asyncio.wait(self._sending, timeout=POLL_S)
        await cancel_tasks(*self._sending)
        for lease in [*self._leases]:
            self._release(lease)

    def list_peers(self) -> list[int]:
        """Return the other live nodes."""
        return [] if self._peers is None else [*self._peers.list_peers()]

    @contextlib.asynccontextmanager
    async def lease(self, origin: str, coordinator: int | None) -> AsyncIterator[None]:
        """Wait until no node checks an origin. `coordinator` is None if it is this node."""
        if coordinator is None:
            async with self._open(origin):
                yield
            return
        lease = secrets.randbits(63)
        # A separate semaphore, because two nodes may each coordinate a site of this origin.
        async with self._open(f"{coordinator} {origin}"):
            try:
                while await self._send(coordinator, origin, "acquire", lease) == _BUSY:
                    pass
                yield
            finally:
                self._send_soon(coordinator, origin, "release", lease)

    def notify(self, site: str, notice: Notice, argument: int | bytes = 0) -> None:
        """Pass a notice to all nodes, including this one. It is not retried."""
        for node in self.list_peers():
            self._send_soon(node, site, notice, argument)
        self._on_notice(site, notice, argument)

    def _open(self, origin: str) -> asyncio.Semaphore:
        return self._origins.setdefault(origin, asyncio.Semaphore(self.slots))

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
            case [str(), "release", int(lease)]:
                self._release(lease)
            case [str(site), str(notice), int(argument) | bytes(argument)]:
                self._on_notice(site, notice, argument)
            case _:
                status = 400
        exchange.send_bytes(status, Headers(), b"", outcome=Outcome.BYPASS)

    async def _try_acquire(self, origin: str, lease: int) -> bool:
        semaphore = self._open(origin)
        try:
            async with asyncio.timeout(POLL_S):
                await semaphore.acquire()
        except TimeoutError:
            return False
        self._release(lease)
        timer = asyncio.get_running_loop().call_later(LEASE_S, self._release, lease)
        self._leases[lease] = semaphore, timer
        return True

    def _release(self, lease: int) -> None:
        if (held := self._leases.pop(lease, None)) is not None:
            held[0].release()
            held[1].cancel()
