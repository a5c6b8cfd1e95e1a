"""The process with the relays of a cluster, and the file that tells it what to hold up.

Owns the meaning of `partition.json`: for each member whose traffic no longer reaches another. The
process looks at it twenty times a second and says in `partition.done` which order it has carried
out, so a command can wait until a partition is in force.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.testbed.errors import LocalClusterError, NotReady

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.testbed.state import ClusterLocation, ClusterState

_PARTITION_NAME: Final = "partition.json"
_DONE_NAME: Final = "partition.done"
_POLL_S: Final = 0.05
_DONE_DEADLINE_S: Final = 10.0
_TABLES: Final = {False: ("tcp",), True: ("udp", "udp6")}

Pair = tuple[int, int]
"""A sender, and the member that does not hear it any more."""
_READ_BYTES: Final = 1 << 16
_HOST: Final = "127.0.0.1"
UNKNOWN_SENDER: Final = 0


async def run_relays(location: ClusterLocation) -> None:
    """Relays in front of every member, until it is cancelled.

    Raises:
        OSError: a port is taken.
    """
    state = location.load()
    is_udp = state.transport == "quic"
    senders = _Senders(location, is_udp=is_udp)
    relays = {}
    for node in state.nodes:
        target = ("127.0.0.1", node.raft)
        relay = Relay(target, is_udp=is_udp, port=node.relay, find_sender=senders.find)
        await relay.start()
        relays[node.id] = relay
    done = -1
    try:
        while True:
            sequence, pairs = read_partition(location)
            if sequence != done:
                _apply_partition(relays, pairs)
                (location.directory / _DONE_NAME).write_text(str(sequence), encoding="ascii")
                done = sequence
            await asyncio.sleep(_POLL_S)
    finally:
        for relay in relays.values():
            await relay.close()


def _apply_partition(relays: dict[int, Relay], pairs: set[Pair]) -> None:
    for node, relay in relays.items():
        blocked = {sender for sender, receiver in pairs if receiver == node}
        if blocked:
            relay.block(blocked)
        else:
            relay.heal()


def read_partition(location: ClusterLocation) -> tuple[int, set[Pair]]:
    """Number and content of the order in force."""
    try:
        document = json.loads((location.directory / _PARTITION_NAME).read_text(encoding="utf-8"))
        return int(document["sequence"]), {(int(a), int(b)) for a, b in document["blocked"]}
    except (OSError, ValueError, KeyError, TypeError):
        return 0, set()


def set_partition(location: ClusterLocation, state: ClusterState, pairs: Iterable[Pair]) -> None:
    """Holds up what these pairs say, and nothing else; returns when that is in force.

    Raises:
        LocalClusterError: there are no relays.
        NotReady: they do not react.
    """
    if not state.has_faults:
        raise LocalClusterError(
            f"cannot partition the network: cluster `{state.name}` has fault injection disabled",
            hint="start it with `neurocache test start --faults`",
        )
    sequence = read_partition(location)[0] + 1
    document = {"sequence": sequence, "blocked": sorted(pairs)}
    temporary = location.directory / f"{_PARTITION_NAME}.new"
    temporary.write_text(json.dumps(document), encoding="utf-8")
    temporary.replace(location.directory / _PARTITION_NAME)
    until_s = time.monotonic() + _DONE_DEADLINE_S
    while time.monotonic() < until_s:
        with contextlib.suppress(OSError, ValueError):
            if int((location.directory / _DONE_NAME).read_text(encoding="ascii")) == sequence:
                return
        time.sleep(_POLL_S / 2)
    raise NotReady("the fault injection relays did not respond", hint="neurocache test logs relays")


def isolate(state: ClusterState, node: int) -> set[Pair]:
    """Nobody hears the node, and it hears nobody."""
    others = [each.id for each in state.nodes if each.id != node]
    return {(node, other) for other in others} | {(other, node) for other in others}


class _Senders:
    """Which node owns a local port, as /proc shows it to their own user."""

    def __init__(self, location: ClusterLocation, *, is_udp: bool) -> None:
        self._location = location
        self._tables = _TABLES[is_udp]

    def find(self, port: int) -> int:
        """The node, or UNKNOWN_SENDER."""
        inodes = {f"socket:[{inode}]" for inode in self._find_inodes(port)}
        if not inodes:
            return UNKNOWN_SENDER
        try:
            nodes = self._location.load().nodes
        except LocalClusterError:
            return UNKNOWN_SENDER
        for node in nodes:
            if node.process.pid and _holds_one_of(node.process.pid, inodes):
                return node.id
        return UNKNOWN_SENDER

    def _find_inodes(self, port: int) -> set[str]:
        found = set()
        for table in self._tables:
            try:
                rows = Path(f"/proc/net/{table}").read_text(encoding="ascii").splitlines()[1:]
            except OSError:
                continue
            for row in rows:
                columns = row.split()
                if int(columns[1].rpartition(":")[2], 16) == port:
                    found.add(columns[9])
        return found


def _holds_one_of(pid: int, sockets: set[str]) -> bool:
    try:
        entries = list(os.scandir(f"/proc/{pid}/fd"))
    except OSError:
        return False
    for entry in entries:
        with contextlib.suppress(OSError):
            if os.readlink(entry.path) in sockets:  # noqa: PTH115 (the target is no path)
                return True
    return False


# -- A relay in front of a member's Raft port: what passes can be cut, as a network does it.
# Connections stay while nothing passes; `mend` lets everything pass again. Who sends is asked of
# `find_sender`, so that single pairs of members can be parted although all of them come to the same
# address. It needs no privilege, unlike packet filters.


def _unknown_sender(_port: int) -> int:
    return UNKNOWN_SENDER


@dataclass
class _Source:
    """Where something comes from: a port of this machine, and the node that has it."""

    port: int
    node: int


class Relay:
    """Forwards one TCP or UDP address; `cut` holds up what comes, `mend` lets it pass again."""

    def __init__(
        self,
        target: tuple[str, int],
        *,
        is_udp: bool,
        port: int = 0,
        find_sender: Callable[[int], int] = _unknown_sender,
    ) -> None:
        """Binds nothing yet.

        Args:
            target: where everything goes.
            is_udp: datagrams rather than streams.
            port: to listen on; 0 lets the kernel choose.
            find_sender: the node that sends from a local port, or UNKNOWN_SENDER.
        """
        self._target = target
        self._is_udp = is_udp
        self._port = port
        self.find_sender = find_sender
        self._is_cut = False
        self._blocked: frozenset[int] = frozenset()
        self._changed = asyncio.Condition()
        self._wakers: set[asyncio.Task[None]] = set()
        self._server: Any = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._writers: set[asyncio.StreamWriter] = set()
        self.address = ""
        self.passed_bytes = 0

    @property
    def is_cut(self) -> bool:
        """Whether nothing passes at all."""
        return self._is_cut

    async def start(self) -> str:
        """Listens; the address."""
        loop = asyncio.get_running_loop()
        if self._is_udp:
            self._server, _ = await loop.create_datagram_endpoint(
                lambda: _UdpFront(self, self._target), local_addr=(_HOST, self._port)
            )
            port = self._server.get_extra_info("sockname")[1]
        else:
            self._server = await asyncio.start_server(self._serve, _HOST, self._port)
            port = self._server.sockets[0].getsockname()[1]
        self.address = f"{_HOST}:{port}"
        return self.address

    def cut(self) -> None:
        """Nothing passes."""
        self._is_cut = True

    def block(self, senders: Iterable[int]) -> None:
        """Nothing of these senders passes, nor answers to them; whoever is not named passes."""
        self._blocked = frozenset(senders)
        self._wake()

    def heal(self) -> None:
        """Everything passes."""
        self._is_cut = False
        self._blocked = frozenset()
        self._wake()

    def is_blocked(self, source: _Source) -> bool:
        """Whether what comes from there does not pass now."""
        if not self._blocked or self._is_cut:
            return self._is_cut
        if source.node == UNKNOWN_SENDER:
            # A member that was just started may not have been known by then.
            source.node = self.find_sender(source.port)
        return source.node in self._blocked

    def break_connections(self) -> None:
        """Ends every TCP connection, as a crash of one side does."""
        for writer in tuple(self._writers):
            writer.transport.abort()

    async def close(self) -> None:
        """Ends everything."""
        self._server.close()
        self.break_connections()
        for task in (*self._tasks, *self._wakers):
            task.cancel()
        await asyncio.gather(*self._tasks, *self._wakers, return_exceptions=True)

    def _wake(self) -> None:
        task = asyncio.get_running_loop().create_task(self._notify())
        self._wakers.add(task)
        task.add_done_callback(self._wakers.discard)

    async def _notify(self) -> None:
        async with self._changed:
            self._changed.notify_all()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        if task is not None:
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        self._writers.add(writer)
        upstream: asyncio.StreamWriter | None = None
        try:
            port = writer.get_extra_info("peername")[1]
            source = _Source(port, self.find_sender(port))
            upstream_reader, upstream = await asyncio.open_connection(*self._target)
            self._writers.add(upstream)
            await asyncio.gather(
                self._pump(reader, upstream, source), self._pump(upstream_reader, writer, source)
            )
        except (OSError, asyncio.CancelledError):
            pass
        finally:
            for end in (writer, upstream):
                if end is not None:
                    self._writers.discard(end)
                    end.transport.abort()

    async def _pump(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, source: _Source
    ) -> None:
        while data := await reader.read(_READ_BYTES):
            if self.is_blocked(source):
                async with self._changed:
                    await self._changed.wait_for(lambda: not self.is_blocked(source))
            self.passed_bytes += len(data)
            writer.write(data)
            await writer.drain()
        raise ConnectionResetError


class _UdpFront(asyncio.DatagramProtocol):
    """One socket towards the target for each address that sends here."""

    def __init__(self, relay: Relay, target: tuple[str, int]) -> None:
        self._relay = relay
        self._target = target
        self._backs: dict[Any, _UdpBack] = {}
        self._transport: Any = None

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def connection_lost(self, _: Exception | None) -> None:
        for back in self._backs.values():
            back.close()

    def datagram_received(self, data: bytes, addr: Any) -> None:
        back = self._backs.get(addr)
        if back is None:
            source = _Source(addr[1], self._relay.find_sender(addr[1]))
            back = self._backs[addr] = _UdpBack(self, addr, source, self._target)
        if self._relay.is_blocked(back.source):
            return
        self._relay.passed_bytes += len(data)
        with contextlib.suppress(OSError):
            back.send(data)

    def send_reply(self, data: bytes, addr: Any, source: _Source) -> None:
        """A datagram of the target goes back, unless it is held up."""
        if not self._relay.is_blocked(source):
            self._transport.sendto(data, addr)


class _UdpBack:
    def __init__(
        self, front: _UdpFront, addr: Any, source: _Source, target: tuple[str, int]
    ) -> None:
        self._front, self._addr, self.source = front, addr, source
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        self._socket.connect(target)
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._socket, self._read)

    def send(self, data: bytes) -> None:
        self._socket.send(data)

    def close(self) -> None:
        self._loop.remove_reader(self._socket)
        self._socket.close()

    def _read(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                self._front.send_reply(self._socket.recv(_READ_BYTES), self._addr, self.source)
