"""TCP and UDP relays that inject network partitions into a local cluster.

One helper process runs a relay in front of each member's Raft port. It polls `partition.json`,
which lists the blocked (sender, receiver) pairs, every 50 ms. It then writes the sequence number
that it has applied to `partition.done`, so that a command can wait until a partition is in effect.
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
from neuro.util.linux_process import list_children

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.testbed.cluster_state import ClusterLocation, ClusterState

_PARTITION_NAME: Final = "partition.json"
_DONE_NAME: Final = "partition.done"
_POLL_S: Final = 0.05
_DONE_DEADLINE_S: Final = 10.0
_TABLES: Final = {False: ("tcp",), True: ("udp", "udp6")}

Pair = tuple[int, int]
"""The node IDs (sender, receiver) of one blocked direction."""
_READ_BYTES: Final = 1 << 16
_HOST: Final = "127.0.0.1"
UNKNOWN_SENDER: Final = 0


async def run_relays(location: ClusterLocation) -> None:
    """Run a relay for every member and apply partition changes, until cancelled.

    Raises:
        OSError: A relay port is in use.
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
    """Return the sequence number and blocked pairs in `partition.json`; (0, empty) on error."""
    try:
        document = json.loads((location.directory / _PARTITION_NAME).read_text(encoding="utf-8"))
        return int(document["sequence"]), {(int(a), int(b)) for a, b in document["blocked"]}
    except (OSError, ValueError, KeyError, TypeError):
        return 0, set()


def set_partition(location: ClusterLocation, state: ClusterState, pairs: Iterable[Pair]) -> None:
    """Block exactly the given (sender, receiver) pairs, and wait until the relays have applied it.

    Raises:
        LocalClusterError: The cluster was started without fault injection.
        NotReady: The relays did not confirm the change in time.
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
    """Return the pairs to block in order to isolate `node` in both directions."""
    others = [each.id for each in state.nodes if each.id != node]
    return {(node, other) for other in others} | {(other, node) for other in others}


class _Senders:
    """Maps a local source port to the node whose process owns it, using /proc."""

    def __init__(self, location: ClusterLocation, *, is_udp: bool) -> None:
        self._location = location
        self._tables = _TABLES[is_udp]

    def find(self, port: int) -> int:
        """Return the ID of the node that owns local `port`, or `UNKNOWN_SENDER`."""
        inodes = {f"socket:[{inode}]" for inode in self._find_inodes(port)}
        if not inodes:
            return UNKNOWN_SENDER
        try:
            nodes = self._location.load().nodes
        except LocalClusterError:
            return UNKNOWN_SENDER
        for node in nodes:
            if any(
                _holds_one_of(pid, inodes)
                for pid in (node.process.pid, *list_children(node.process.pid))
            ):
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


# -- A relay in front of a member's Raft port that can block traffic like a network partition.
# Connections stay open while traffic is blocked, and `heal` unblocks it. `find_sender` identifies
# the sending node, so that individual pairs can be partitioned although all peers connect to the
# same address. Unlike a packet filter, this needs no privileges.


def _unknown_sender(_port: int) -> int:
    return UNKNOWN_SENDER


@dataclass
class _Source:
    """The source of relayed traffic: a local port and the ID of the node that owns it."""

    port: int
    node: int


class Relay:
    """A TCP or UDP proxy to one address that can block all traffic or selected senders."""

    def __init__(
        self,
        target: tuple[str, int],
        *,
        is_udp: bool,
        port: int = 0,
        find_sender: Callable[[int], int] = _unknown_sender,
    ) -> None:
        """Configure the relay. No socket is bound until `start`.

        Args:
            target: Host and port to forward to.
            is_udp: Whether to relay UDP instead of TCP.
            port: Port to listen on; 0 lets the kernel choose.
            find_sender: Maps a local source port to a node ID, or to `UNKNOWN_SENDER`.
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
        """Whether all traffic through this relay is blocked."""
        return self._is_cut

    async def start(self) -> str:
        """Start listening on loopback, and return the address as `host:port`."""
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
        """Block all traffic through this relay until `heal` is called."""
        self._is_cut = True

    def block(self, senders: Iterable[int]) -> None:
        """Block traffic from these node IDs and the replies to them, replacing the previous set."""
        self._blocked = frozenset(senders)
        self._wake()

    def heal(self) -> None:
        """Unblock all traffic through this relay."""
        self._is_cut = False
        self._blocked = frozenset()
        self._wake()

    def is_blocked(self, source: _Source) -> bool:
        """Whether traffic from `source` is currently blocked."""
        if not self._blocked or self._is_cut:
            return self._is_cut
        if source.node == UNKNOWN_SENDER:
            # Retry the lookup: a member that had just started may not have been in the saved state
            # yet.
            source.node = self.find_sender(source.port)
        return source.node in self._blocked

    def break_connections(self) -> None:
        """Abort every relayed TCP connection, as if one side had crashed."""
        for writer in tuple(self._writers):
            writer.transport.abort()

    async def close(self) -> None:
        """Stop listening, abort all connections and wait for the relay's tasks to finish."""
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
    """The listening side of a UDP relay. It opens one upstream socket per source address."""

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
        """Forward a datagram from the target back to `addr`, unless `source` is blocked."""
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
