"""The networks of a `Cluster`: plain loopback, and relays or namespaces that can be partitioned.

Clients are never cut off, so they observe the members' behavior. All resources are named after this
process and removed afterwards.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections import defaultdict

from tests.support.ports import reserve_ports
from tests.support.relay import Relay
from tests.support.waiting import DEADLINE_S

RAFT_PORT = 7000
CLIENT_PORT = 3000


class NotPermitted(Exception):
    """Network namespaces can not be made here; the text says why."""


class Network:
    """Loopback without faults. Each member gets its ports when they are first needed."""

    name = "loopback"
    is_exact = False
    """Whether single directions between two members can be cut, and packets can be lost."""

    def __init__(self) -> None:
        self._ports: dict[int, list[int]] = defaultdict(lambda: reserve_ports(2))

    async def start(self, nodes: tuple[int, ...], *, is_udp: bool) -> None:
        """Create the links."""

    async def close(self) -> None:
        """Remove the links."""

    def command(self, node: int) -> list[str]:
        """Return the prefix for a member's command line."""
        return []

    def binds(self, node: int) -> tuple[str, str]:
        """Return the addresses on which a member listens for peers and for clients."""
        raft, client = self._ports[node]
        return f"127.0.0.1:{raft}", f"127.0.0.1:{client}"

    def address(self, node: int) -> str:
        """Return the address at which peers reach a member."""
        return self.binds(node)[0]

    def hosts(self, node: int) -> tuple[str, ...]:
        """Return the additional names for a member's certificate."""
        return ()

    def block(self, hearer: int, speaker: int) -> None:
        """Drop the packets from `speaker` to `hearer`."""
        raise NotImplementedError(f"{self.name} cannot be partitioned")

    def lose(self, hearer: int, percent: int) -> None:
        """Drop a share of the packets that a member gets from its peers."""
        raise NotImplementedError(f"{self.name} cannot lose packets")

    def heal(self) -> None:
        """End all partitions and packet loss."""


def _run(*words: str, text: str = "") -> None:
    try:
        subprocess.run(
            words, input=text, text=True, check=True, capture_output=True, timeout=DEADLINE_S
        )
    except (OSError, subprocess.SubprocessError) as error:
        said = getattr(error, "stderr", "") or error
        raise NotPermitted(f"`{' '.join(words[:4])}` failed: {str(said).strip()}") from error


class NamespaceNetwork(Network):
    """One network namespace per member, joined by a bridge and partitioned by packet filters."""

    name = "network namespaces"
    is_exact = True

    def __init__(self) -> None:
        super().__init__()
        self._tag = f"{os.getpid() % 100_000}"
        # A private range, moved by the process so that two runs do not meet.
        self._net = f"10.{200 + os.getpid() % 50}.{os.getpid() // 50 % 250}"
        self._nodes: tuple[int, ...] = ()
        self._blocked: set[tuple[int, int]] = set()
        self._lossy: dict[int, int] = {}
        self._without_servers: dict[int, int] = {}
        self._without_cluster: set[int] = set()

    async def start(self, nodes: tuple[int, ...], *, is_udp: bool) -> None:
        if os.geteuid() != 0:
            raise NotPermitted("making network namespaces needs root")
        for program in ("ip", "nft"):
            if shutil.which(program) is None:
                raise NotPermitted(f"`{program}` is missing")
        try:
            self._make(nodes)
        except NotPermitted:
            await self.close()
            raise

    def _make(self, nodes: tuple[int, ...]) -> None:
        bridge = self._bridge
        _run("ip", "link", "add", bridge, "type", "bridge")
        _run("ip", "addr", "add", f"{self.clients_address}/24", "dev", bridge)
        _run("ip", "link", "set", bridge, "up")
        for node in nodes:
            self._nodes = (*self._nodes, node)
            space = self._space(node)
            veth = self._veth_name(node)
            _run("ip", "netns", "add", space)
            _run("ip", "link", "add", veth, "type", "veth", "peer", "eth0", "netns", space)
            _run("ip", "link", "set", veth, "master", bridge, "up")
            _run("ip", "-n", space, "addr", "add", f"{self._ip(node)}/24", "dev", "eth0")
            _run("ip", "-n", space, "link", "set", "eth0", "up")
            _run("ip", "-n", space, "link", "set", "lo", "up")
            self._filter(node)

    async def close(self) -> None:
        self._remove()

    def _remove(self) -> None:
        # The kernel frees a namespace later, and the next network needs the names of its links.
        words = [["ip", "link", "del", self._veth_name(node)] for node in self._nodes]
        words += [["ip", "netns", "del", self._space(node)] for node in self._nodes]
        for each in (*words, ["ip", "link", "del", self._bridge]):
            subprocess.run(each, capture_output=True, check=False)
        self._nodes = ()

    def command(self, node: int) -> list[str]:
        return ["ip", "netns", "exec", self._space(node)]

    def binds(self, node: int) -> tuple[str, str]:
        return self.address(node), f"{self._ip(node)}:{CLIENT_PORT}"

    def address(self, node: int) -> str:
        return f"{self._ip(node)}:{RAFT_PORT}"

    def hosts(self, node: int) -> tuple[str, ...]:
        return (self._ip(node),)

    def block(self, hearer: int, speaker: int) -> None:
        self._blocked.add((hearer, speaker))
        self._filter(hearer)

    def lose(self, hearer: int, percent: int) -> None:
        self._lossy[hearer] = percent
        self._filter(hearer)

    def block_servers(self, node: int, port: int = 0) -> None:
        """Drop the replies to a member's own connections, or only those from a port like etcd's."""
        self._without_servers[node] = port
        self._filter(node)

    def block_outgoing_cluster_traffic(self, node: int) -> None:
        """Keep a member from connecting to the cluster ports of the others."""
        self._without_cluster.add(node)
        self._filter(node)

    @property
    def clients_address(self) -> str:
        """Where clients and an origin are: never cut off."""
        return f"{self._net}.254"

    def heal(self) -> None:
        touched = {hearer for hearer, _ in self._blocked} | set(self._lossy)
        touched |= self._without_servers.keys() | self._without_cluster
        self._without_cluster.clear()
        self._without_servers.clear()
        self._blocked.clear()
        self._lossy.clear()
        for node in touched:
            self._filter(node)

    def _filter(self, node: int) -> None:
        """The whole filter of a member, put in place in one step."""
        rules = [f"ip saddr {self._ip(s)} drop" for h, s in sorted(self._blocked) if h == node]
        if port := self._without_servers.get(node):
            rules.append(f"ip saddr {self.clients_address} tcp sport {port} drop")
        elif node in self._without_servers:
            rules.append("tcp dport >= 32768 drop")  # The ephemeral ports.
        if node in self._without_cluster:
            rules.append(f"tcp sport {RAFT_PORT} drop")
        if percent := self._lossy.get(node, 0):
            rules.append(
                f"ip saddr != {self.clients_address} numgen random mod 100 < {percent} drop"
            )
        chain = "\n".join(["type filter hook input priority 0; policy accept;", *rules])
        text = "table inet soak {}\nflush table inet soak\n"
        text += f"table inet soak {{\nchain input {{\n{chain}\n}}\n}}\n"
        _run("ip", "netns", "exec", self._space(node), "nft", "-f", "-", text=text)

    @property
    def _bridge(self) -> str:
        return f"ncb{self._tag}"

    def _space(self, node: int) -> str:
        return f"ncsoak{self._tag}-{node}"

    def _veth_name(self, node: int) -> str:
        return f"ncv{self._tag}-{node}"

    def _ip(self, node: int) -> str:
        return f"{self._net}.{node}"


class RelayNetwork(Network):
    """Loopback with a relay in front of each member, which can drop all traffic to that member.

    The relays run on the caller's event loop, so the caller must not block while it waits for
    nodes.
    """

    name = "relays on loopback"

    def __init__(self) -> None:
        super().__init__()
        self._relays: dict[int, Relay] = {}

    async def start(self, nodes: tuple[int, ...], *, is_udp: bool) -> None:
        for node in nodes:
            self._relays[node] = Relay(("127.0.0.1", self._ports[node][0]), is_udp=is_udp)
            await self._relays[node].start()

    async def close(self) -> None:
        for relay in self._relays.values():
            await relay.close()

    def address(self, node: int) -> str:
        return self._relays[node].address

    def block(self, hearer: int, speaker: int) -> None:
        self._relays[hearer].cut()

    def heal(self) -> None:
        for relay in self._relays.values():
            relay.heal()


async def create_network(
    nodes: tuple[int, ...], *, is_udp: bool, kind: str = "auto"
) -> tuple[Network, str]:
    """Start the best available network, and return it with the reason for any fallback.

    Raises:
        NotPermitted: Namespaces were required but cannot be created.
    """
    why = "requested"
    if kind in ("auto", "namespaces"):
        spaces = NamespaceNetwork()
        try:
            await spaces.start(nodes, is_udp=is_udp)
        except NotPermitted as error:
            if kind == "namespaces":
                raise
            why = str(error)
        else:
            return spaces, ""
    relays = RelayNetwork()
    await relays.start(nodes, is_udp=is_udp)
    return relays, why
