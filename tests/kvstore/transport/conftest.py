"""Fixtures that run each transport contract test on every protocol, over loopback."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
import uvloop

from neuro.cluster.pki import ca
from neuro.kvstore.mtls.certificates import TlsFiles
from neuro.kvstore.transport import (
    Member,
    MemberTransport,
    TransportLimits,
    TransportProtocol,
    TransportSettings,
    make_transport,
)
from neuro.util.units import Address
from tests.kvstore.transport.transport_contract import RecordingDriver
from tests.support.relay import Relay


def pytest_asyncio_loop_factories() -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    """The loop that a node runs on: its sockets differ from those of asyncio's own."""
    return {"uvloop": uvloop.new_event_loop}


CLUSTER = "c0ffee"
LIMITS = TransportLimits(
    connect_timeout_ms=120_000,
    backoff_ms_min=10,
    backoff_ms_max=80,
    idle_timeout_ms=120_000,
    snapshot_step_timeout_ms=120_000,
    snapshot_part_bytes=64 << 10,
)
"""No timeout expires, even on a saturated host. A test of a timeout shortens that one."""


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """One authority with certificates for nodes 1 to 4 and a client."""
    directory = tmp_path_factory.mktemp("authority")
    ca.init_ca(directory)
    for node in range(1, 5):
        ca.issue_node(directory, node)
    ca.issue_client(directory, "reader")
    return directory


@pytest.fixture(scope="session")
def foreign_ca(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Another cluster's authority, with a certificate for node 1."""
    directory = tmp_path_factory.mktemp("foreign")
    ca.init_ca(directory)
    ca.issue_node(directory, 1)
    return directory


def files_of(directory: Path, stem: str, ca_directory: Path | None = None) -> TlsFiles:
    """The files of `node-N` or `client-NAME`."""
    trusted = (ca_directory or directory) / "ca.pem"
    return TlsFiles(trusted, directory / f"{stem}.pem", directory / f"{stem}.key")


class Net:
    """Factory that creates members on one transport protocol and closes them."""

    def __init__(self, kind: str, authority: Path) -> None:
        self.kind = kind
        self.is_udp = kind == "quic"
        self.is_plain = kind == "plain"
        self._authority = authority
        self._ends: list[Callable[[], Any]] = []
        self._stacks: dict[MemberTransport, AsyncExitStack] = {}

    async def member(
        self, node: int, *, files: TlsFiles | None = None, **options: Any
    ) -> tuple[MemberTransport, RecordingDriver]:
        """A transport that listens, and its driver."""
        transport = self.make(node, files=files, **options)
        driver = RecordingDriver()
        stack = self._stacks[transport] = AsyncExitStack()
        await stack.enter_async_context(transport.serve(driver))
        self._ends.append(stack.aclose)
        return transport, driver

    async def stop(self, transport: MemberTransport) -> None:
        """Stop a member before the end of the test."""
        await self._stacks[transport].aclose()

    def make(
        self,
        node: int,
        *,
        files: TlsFiles | None = None,
        cluster_id: str = CLUSTER,
        incarnation: int = 1,
        limits: TransportLimits = LIMITS,
        host: str = "127.0.0.1",
        port: int = 0,
    ) -> MemberTransport:
        """A transport that does not listen yet."""
        carrier = TransportProtocol.QUIC if self.is_udp else TransportProtocol.TCP
        tls = None if self.is_plain else files or files_of(self._authority, f"node-{node}")
        member = Member(cluster_id, node, incarnation)
        bind = Address(host, port)
        settings = TransportSettings(member, bind, tls=tls, protocol=carrier, limits=limits)
        return make_transport(settings)

    async def pair(
        self, limits: TransportLimits = LIMITS
    ) -> tuple[MemberTransport, RecordingDriver, MemberTransport, RecordingDriver]:
        """Members 1 and 2, who know each other."""
        one, driver_one = await self.member(1, limits=limits)
        two, driver_two = await self.member(2, limits=limits)
        one.set_peers({1: str(one.address), 2: str(two.address)})
        two.set_peers({1: str(one.address), 2: str(two.address)})
        return one, driver_one, two, driver_two

    async def relay(self, target: MemberTransport) -> Relay:
        """A proxy in front of a member."""
        relay = Relay((target.address.host, target.address.port), is_udp=self.is_udp)
        await relay.start()
        self._ends.append(relay.close)
        return relay

    async def close(self) -> None:
        for end in reversed(self._ends):
            await end()


@pytest.fixture(params=["tcp", "quic", "plain"])
async def net(request: pytest.FixtureRequest, authority: Path) -> AsyncIterator[Net]:
    """A network for each of TCP with TLS, QUIC and plaintext TCP."""
    net = Net(request.param, authority)
    yield net
    await net.close()


@pytest.fixture(params=["tcp", "quic"])
async def tls_net(request: pytest.FixtureRequest, authority: Path) -> AsyncIterator[Net]:
    """A network for each protocol that authenticates peers."""
    net = Net(request.param, authority)
    yield net
    await net.close()
