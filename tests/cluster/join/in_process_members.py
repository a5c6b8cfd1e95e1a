"""An in-process cluster that hosts can join and be removed from."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.join.join_protocol import encode_request, send_request
from neuro.cluster.join.join_token import JoinToken, derive_token_id, generate_secret
from neuro.cluster.lifecycle.raft_control_plane import RaftControlPlane
from neuro.cluster.pki import ca
from neuro.cluster.pki.revocation_list import read_certificate
from neuro.config import Config, load_config
from neuro.edge.peers.connections import PeerRejected
from neuro.edge.peers.listener import identify_node
from neuro.kvstore.client.client import Client
from neuro.kvstore.driver.raft_driver import OPTIONS
from neuro.kvstore.mtls.certificates import TlsFiles, make_client_context, make_server_context
from neuro.telemetry.schemas.kv_stats import Store
from neuro.util.units import Address, parse_address
from tests.support import deadlines
from tests.support.certificate_files import write
from tests.support.lifecycle import enter_service, exit_service
from tests.support.ports import reserve_ports
from tests.support.steady_loop import LoopClock
from tests.support.waiting import DEADLINE_S, wait_for


def make_control_plane(config: Config) -> RaftControlPlane:
    """Return a member that starts no election because the host stalls or its disk is slow."""
    options = OPTIONS.scale_timeouts(deadlines.scale)
    return RaftControlPlane(config, clock=LoopClock(), options=options)


class Host:
    """A key and two ports; with a certificate, a member that can be started."""

    def __init__(self, place: Path) -> None:
        self.place, self.node, self.peers = place, 0, ""
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.files = TlsFiles(place / "ca.pem", place / "node.pem", place / "node.key")
        place.mkdir()
        write(self.files.key, ca.encode_key(self.key)).chmod(0o600)
        self.raft, self.join_address = (Address("127.0.0.1", port) for port in reserve_ports(2))

    def make_join_request(self, token: JoinToken, **fields: Any) -> bytes:
        said = {"op": "redeem", "raft": str(self.raft), "client": str(self.join_address), **fields}
        return encode_request(said, self.key, token.secret)

    async def redeem(self, token: JoinToken, **fields: Any) -> int:
        response = await send_request(
            token.endpoint, self.make_join_request(token, **fields), token.ca_hash
        )
        write(self.files.ca, response.ca_certificate.public_bytes(Encoding.PEM))
        write(self.files.certificate, response.fields["certificate"].encode())
        self.node = int(response.fields["node"])
        self.peers = f"{self.node}={self.raft}/{self.join_address.port}"
        return self.node

    async def call(self, at: Host, op: str, **arguments: Any) -> dict[str, Any]:
        """Call a KV operation using this host's certificate."""
        tls = make_client_context(self.files)
        async with Client([at.join_address], tls=tls, timeout_ms=30_000) as client:
            return await client.call(op, **arguments)

    async def is_admitted(self, at: Host) -> bool:
        reader, writer = await asyncio.open_connection(
            *at.join_address, ssl=make_client_context(self.files)
        )
        with contextlib.closing(writer), contextlib.suppress(OSError):
            query = b'{"id": 1, "op": "status"}'
            writer.write(len(query).to_bytes(4) + query)
            return bool(await reader.read(1))
        return False


class InProcessMembers:
    """Members in this process, without an edge."""

    def __init__(self, directory: Path, transport: str = "tcp") -> None:
        self._directory = directory
        self.transport = transport
        self.cleanup = contextlib.AsyncExitStack()
        self.machines: list[Host] = []
        self.running: dict[int, RaftControlPlane] = {}
        first = self.first = self.make_machine()
        ca.init_ca(first.place)
        self.authority = ca.read_ca(first.place)
        signed = ca.sign_node(*self.authority, 1, first.key.public_key(), (), 90)
        write(first.files.certificate, signed.public_bytes(Encoding.PEM))
        first.node, first.peers = 1, f"1={first.raft}/{first.join_address.port}"

    def make_machine(self) -> Host:
        self.machines.append(Host(self._directory / str(len(self.machines) + 1)))
        return self.machines[-1]

    async def start(self, machine: Host, *switches: str) -> None:
        files = machine.files
        flags = {"--id": machine.node, "--data": machine.place, "--peers": machine.peers}
        flags |= {
            "cluster.tls_ca_file": files.ca,
            "cluster.tls_certificate_file": files.certificate,
            "cluster.tls_key_file": files.key,
            "cluster.transport": self.transport,
        }
        flags |= dict.fromkeys(("cluster.managed_ca", *switches), "true")
        flags["--join"] = "true" if machine.node > 1 else "false"
        config = load_config({flag: str(text) for flag, text in flags.items()}, {}).config
        self.running[machine.node] = member = make_control_plane(config)
        await enter_service(member)

    async def stop(self) -> None:
        await self.cleanup.aclose()
        while self.running:
            await exit_service(self.running.popitem()[1])

    async def create_token(self, **wanted: int) -> JoinToken:
        secret = generate_secret()
        name = derive_token_id(secret)
        made = await self.first.call(self.first, "join_token_create", token_id=name, **wanted)
        join_address, authority = (
            parse_address(made["endpoint"]),
            bytes.fromhex(made["ca_hash"]),
        )
        return JoinToken(join_address, authority, secret, made["expires_at_s"])

    async def grow(self) -> Host:
        machine = self.make_machine()
        await machine.redeem(await self.create_token())
        await self.start(machine)
        for node in self.running:
            await self.wait_for_kind(node, machine.node, "voter")
        await machine.call(self.first, "health")  # the change is committed
        return machine

    def describe(self, node: int = 1) -> Store:
        status = self.running[node].status
        assert status is not None
        return status.describe()

    async def wait_for_kind(self, at: int, node: int, kind: str | None) -> None:
        await wait_for(
            lambda: {m["node"]: m["kind"] for m in self.describe(at)["members"]}.get(node) == kind
        )

    async def wait_while_campaigning(self, node: int, is_done: Callable[[], object]) -> None:
        """Wait for an effect of a member's pre-votes, but not for its election timeout."""
        driver = self.running[node]._driver
        assert driver is not None
        async with asyncio.timeout(DEADLINE_S):
            while not is_done():
                driver.node.campaign(driver.now_ms)
                driver.wake()
                await asyncio.sleep(0.1)

    async def wait_until_told_of_removal(self, node: int) -> None:
        await self.wait_while_campaigning(
            node, lambda: "store_removed" in self.describe(node)["reasons"]
        )

    def age(self, file: Path, *, begin: timedelta, end: timedelta) -> None:
        """The same certificate with other dates, counted from now."""
        old, now = read_certificate(file), datetime.now(UTC)
        builder = x509.CertificateBuilder(
            old.issuer, old.subject, old.public_key(), 7, now + begin, now + end, [*old.extensions]
        )
        write(file, builder.sign(self.authority[1], hashes.SHA256()).public_bytes(Encoding.PEM))


@pytest.fixture
async def group(tmp_path: Path) -> AsyncIterator[InProcessMembers]:
    group = InProcessMembers(tmp_path)
    await group.start(group.first)
    yield group
    await group.stop()


@contextlib.asynccontextmanager
async def running(directory: Path, transport: str) -> AsyncIterator[InProcessMembers]:
    cluster = InProcessMembers(directory, transport)
    await cluster.start(cluster.first)
    try:
        yield cluster
    finally:
        await cluster.stop()


async def remove(cluster: InProcessMembers, node: int, by: Host) -> None:
    await by.call(by, "member_change", changes=[{"kind": "remove", "node": node}])


async def is_admitted_as_peer(cluster: InProcessMembers, host: Host) -> bool:
    """Whether node 1 accepts the host with the contexts and the check of its content port."""
    tls = cluster.running[1].content_tls
    assert tls is not None

    def serve(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(PeerRejected):
            writer.write(b"%d" % identify_node(tls.trust, writer.transport))  # type: ignore[arg-type]

    with contextlib.closing(
        await asyncio.start_server(serve, "127.0.0.1", ssl=make_server_context(tls.files))
    ) as port:
        context = make_client_context(host.files)
        reader, writer = await asyncio.open_connection(*port.sockets[0].getsockname(), ssl=context)
        with contextlib.closing(writer), contextlib.suppress(ssl.SSLError, ConnectionError):
            return bool(await reader.read())
    return False
