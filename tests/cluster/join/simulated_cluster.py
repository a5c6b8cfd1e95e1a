"""Members with the real join service, system table and trust store, but without Raft or TLS.

A test sets the membership and the leader directly. Connections are socket pairs, which deliver at
once, so the tests can run on virtual time.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import functools
import json
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.backends.replicated_log import CommandRejected
from neuro.cluster.join import join_protocol, join_server
from neuro.cluster.join.join_protocol import MARK, encode_request, name_key, send_request
from neuro.cluster.join.join_service import JoinService
from neuro.cluster.join.join_token import JoinToken, derive_token_id, generate_secret, hash_ca
from neuro.cluster.join.managed_ca import CA_ENTRY
from neuro.cluster.join.token_registry import TokenRegistry
from neuro.cluster.metadata import Op, commands
from neuro.cluster.metadata.system_table import ANY_REVISION, SystemValues
from neuro.cluster.pki import ca
from neuro.cluster.pki.key_list import KeyList, ListedKey, hash_public_key, make_node_urn
from neuro.cluster.pki.revocation_list import read_certificate
from neuro.cluster.system.cluster_table import ClusterTable
from neuro.config import Config, load_config
from neuro.kvstore.mtls.certificates import TlsFiles
from neuro.kvstore.mtls.trust_store import TrustStore
from neuro.kvstore.replica.interfaces import ReplicaTimeout
from neuro.kvstore.server.extensions import Extensions
from neuro.kvstore.state_machine.command_result import COMPARE_FAILED
from neuro.raft import Change, ChangeKind, Configuration
from neuro.raft.configuration import change_configuration, leave_joint
from neuro.util.service import cancel_tasks, run_tasks
from neuro.util.units import parse_address
from tests.cluster.fake_driver import (
    FakeDriver,
    FakeTransport,
    make_address,
    make_configuration,
    make_endpoint,
)
from tests.support.certificate_files import write

CLIENT_HOST = "192.0.2.7"
"""The address from which every connection comes."""
Key = ec.EllipticCurvePrivateKey
Responder = Callable[[bytes], Awaitable[bytes]]


def make_key() -> Key:
    return ec.generate_private_key(ec.SECP256R1())


def describe_key(key: Key, role: str = "admin") -> ListedKey:
    return ListedKey(hash_public_key(key.public_key()), role)


def change_dates(
    certificate: x509.Certificate, ca_key: Key, begin_days: float, end_days: float
) -> x509.Certificate:
    """Return the same certificate with other dates, counted from now."""
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(
        certificate.issuer,
        certificate.subject,
        certificate.public_key(),
        x509.random_serial_number(),
        now + timedelta(days=begin_days),
        now + timedelta(days=end_days),
        [*certificate.extensions],
    )
    return builder.sign(ca_key, hashes.SHA256())


def write_certificates(file: Path, *certificates: x509.Certificate) -> None:
    write(file, *(each.public_bytes(Encoding.PEM) for each in certificates))


@functools.cache
def _load_default_config() -> Config:
    return load_config({}, {}).config


class Request(NamedTuple):
    endpoint: str
    fields: dict[str, Any]


class _Socket(socket.socket):
    """One end of a socket pair, with the addresses of a TCP connection."""

    def getpeername(self) -> tuple[str, int]:
        return CLIENT_HOST, 50_000

    def getsockname(self) -> tuple[str, int]:
        return CLIENT_HOST, 50_000


class _Driver(FakeDriver):
    """A driver and its replica of the log."""

    def __init__(self, cluster: SimulatedCluster, node: int) -> None:
        super().__init__(node, cluster.configuration, cluster.leader)
        self._cluster = cluster
        self._applied_count = 0
        self.machine = SimpleNamespace(system=SystemValues())
        log: Any = self
        self.table = ClusterTable(log, propose_ms=1)
        self.table.on_applied()
        self.is_lagging = False
        """Whether it applies entries only for its own reads and writes."""

    def catch_up(self) -> None:
        for name, value in self._cluster.writes[self._applied_count :]:
            self._applied_count += 1
            self.machine.system.put(self._applied_count, name, value, ANY_REVISION)
            self.table.on_applied()

    async def read_barrier(self) -> None:
        await self._cluster.reach_quorum()
        self.catch_up()

    async def propose(self, _op: Op, _epoch: int, body: bytes, *, timeout_ms: int) -> None:
        await self._cluster.reach_quorum()
        name, value, revision = commands.split_system_value(body)
        if revision not in (ANY_REVISION, self._cluster.committed.find(name)[0]):
            raise CommandRejected(reason=COMPARE_FAILED)
        self._cluster.commit(name, value)
        self.catch_up()

    async def change_members(self, changes: Sequence[Change]) -> None:
        await self._cluster.reach_quorum()
        self._cluster.changes.append(list(changes))
        self._cluster.change(*changes)


class Member:
    """A member whose join endpoint listens. Its background tasks run only after `start`."""

    def __init__(self, cluster: SimulatedCluster, node: int, directory: Path) -> None:
        self._cluster = cluster
        self.id = node
        self.endpoint = make_endpoint(node)
        self.key = make_key()
        self.files = TlsFiles(directory / "ca.pem", directory / "node.pem", directory / "node.key")
        signed = ca.sign_node(*cluster.first_ca, node, self.key.public_key(), ["extra.test"], 90)
        write_certificates(self.files.ca, cluster.first_ca[0])
        write_certificates(self.files.certificate, signed)
        write(self.files.key, ca.encode_key(self.key))
        self.driver = cast("Any", _Driver(cluster, node))
        self.transport = cast("Any", FakeTransport())
        self.table: ClusterTable = self.driver.table
        self.trust = TrustStore(self.files)
        self.loaded = signed
        """The certificate that its TLS contexts would present."""
        self.extensions = Extensions(guard_change=cluster.guard_change)
        self.service = JoinService(
            self.files,
            self.trust,
            self.driver,
            self.transport,
            self.table,
            _load_default_config().cluster,
            self.extensions,
            self.reload,
        )
        self.ca, self.server = self.service.issuer

    @property
    def certificate(self) -> x509.Certificate:
        return read_certificate(self.files.certificate)

    def reload(self) -> None:
        self.trust.reload()
        self.loaded = self.certificate

    async def start(self) -> None:
        await self._cluster.stack.enter_async_context(self.service)

    async def call(self, op: str, **arguments: Any) -> dict[str, Any]:
        """Call an operation of its KV API."""
        return await self.extensions.calls[op](arguments, 1_000)

    async def create_token(self, **arguments: int) -> JoinToken:
        secret = generate_secret()
        reply = await self.call("join_token_create", token_id=derive_token_id(secret), **arguments)
        return JoinToken.from_registration(secret, reply)

    async def issue_client(self, name: str, key: Key, role: str = "admin") -> dict[str, Any]:
        public_key = name_key(key.public_key())
        return await self.call("client_issue", name=name, role=role, public_key=public_key)

    async def send(self, key: Key, secret: bytes | None = None, **fields: Any) -> dict[str, Any]:
        """Send a request to its join endpoint, and return the fields of the verified response."""
        request = encode_request(fields, key, secret)
        pinned = hash_ca(self._cluster.first_ca[0])
        return (await send_request(parse_address(self.endpoint), request, pinned)).fields

    async def redeem(
        self, token: JoinToken, key: Key, host: int = 9, **fields: str
    ) -> dict[str, Any]:
        """Redeem a token at this member, for a host with the address of node `host`."""
        raft, client = make_address(host).split()
        advertised = {"raft": raft, "client": client, **fields}
        return await self.send(key, token.secret, op="redeem", **advertised)


class SimulatedCluster:
    """Voters 1, 2 and 3. Member 1 leads and has `ca.key`, but has not imported it yet."""

    def __init__(self, directory: Path) -> None:
        self.stack = contextlib.AsyncExitStack()
        self.first_ca: tuple[x509.Certificate, Key] = ca.make_ca("test")
        self.configuration = make_configuration(1, 2, 3)
        self.leader = 1
        self.has_quorum = True
        self.quorum_request_count = 0
        self.writes: list[tuple[str, bytes]] = []
        self.changes: list[list[Change]] = []
        """The membership changes that members have proposed."""
        self.requests: list[Request] = []
        self.responders: dict[str, Responder] = {}
        """Listeners in addition to, or instead of, the members."""
        self.down: set[str] = set()
        self.guard_s = 0.0
        """How long the guard of a membership change takes."""
        self.guarded: list[list[Change]] = []
        self.turn_s = 0.0
        """How long a request waits in the handshake queue."""
        self.queued_hosts: list[str] = []
        self.now_s = time.time()
        """The wall clock, which only the test advances."""
        self.committed = SystemValues()
        self._open_connection = asyncio.open_connection
        self.members = {node: Member(self, node, directory / str(node)) for node in (1, 2, 3)}
        self.first, self.second, self.third = self.members.values()
        write(directory / "1" / "ca.key", ca.encode_key(self.first_ca[1]))

    # -- Raft

    async def reach_quorum(self) -> None:
        self.quorum_request_count += 1
        await asyncio.sleep(0)
        if not self.has_quorum:
            raise ReplicaTimeout("no quorum")

    def commit(self, name: str, value: bytes) -> None:
        self.committed.put(len(self.writes) + 1, name, value, ANY_REVISION)
        self.writes.append((name, value))
        for member in self.members.values():
            if not member.driver.is_lagging:
                member.driver.catch_up()

    def read(self, name: str) -> bytes:
        return self.committed.find(name)[1]

    def configure(self, configuration: Configuration) -> None:
        self.configuration = configuration
        for member in self.members.values():
            member.driver.set_configuration(configuration)

    def change(self, *changes: Change) -> None:
        changed = change_configuration(self.configuration, changes)
        self.configure(leave_joint(changed) if changed.is_joint else changed)

    def remove(self, node: int) -> None:
        self.change(Change(ChangeKind.REMOVE, node))

    @contextlib.asynccontextmanager
    async def guard_change(self, changes: Sequence[Change]) -> AsyncIterator[None]:
        self.guarded.append(list(changes))
        await asyncio.sleep(self.guard_s)
        yield

    # -- The managed CA

    @property
    def tokens(self) -> TokenRegistry:
        return TokenRegistry.from_bytes(self.read(join_server.TOKENS_ENTRY))

    @property
    def key_list(self) -> KeyList:
        """The committed list."""
        return decode_key_list(self.read(CA_ENTRY))

    async def list_keys(self, *nodes: int) -> None:
        """Import the CA, and list the keys of these members, or of all."""
        await self.first.ca.import_ca()
        for node in nodes or self.members:
            await self.first.ca.add_key(make_node_urn(node), describe_key(self.members[node].key))

    def sign_list(self, serial: int, *nodes: int) -> KeyList:
        """Return a list with the keys of these members, without committing it."""
        keys = {make_node_urn(node): describe_key(self.members[node].key) for node in nodes}
        empty = KeyList.start(self.first_ca[0])
        return replace(empty, keys=keys, serial=serial).sign(self.first_ca[1])

    async def run(self, *loops: Callable[[], Any]) -> None:
        """Run background tasks until the end of the test."""
        await self.stack.enter_async_context(run_tasks(*loops))

    # -- The network

    def listen(self, endpoint: str, response: bytes = b"", delay_s: float = 0) -> None:
        """Respond to every request at `endpoint` with the same bytes."""

        async def respond(_line: bytes) -> bytes:
            await asyncio.sleep(delay_s)
            return response

        self.responders[endpoint] = respond

    def list_recipients(self, op: str) -> list[int]:
        """Return the nodes that have received this operation, in order."""
        nodes = {make_endpoint(node): node for node in range(1, 10)}
        return [nodes[each.endpoint] for each in self.requests if each.fields.get("op") == op]

    async def wait_for_turn(self, host: str) -> None:
        self.queued_hosts.append(host)
        await asyncio.sleep(self.turn_s)

    async def connect(
        self, host: str, port: int, **options: Any
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        endpoint = f"{host}:{port}"
        listening = {*self.responders, *map(make_endpoint, self.members)} - self.down
        if endpoint not in listening:
            raise ConnectionRefusedError("connection refused")
        near, far = (_Socket(fileno=end.detach()) for end in socket.socketpair())
        far.setblocking(False)
        self.stack.callback(far.close)
        self.stack.push_async_callback(
            cancel_tasks, asyncio.create_task(self._serve(endpoint, far))
        )
        return await self._open_connection(sock=near, **options)

    async def _serve(self, endpoint: str, client: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        with client, contextlib.suppress(OSError):
            line = await _peek(client)
            with contextlib.suppress(ValueError):
                body = base64.b64decode(line.removeprefix(MARK).partition(b".")[0])
                self.requests.append(Request(endpoint, json.loads(body)))
            if endpoint in self.responders:
                client.recv(len(line))
                await loop.sock_sendall(client, await self.responders[endpoint](line))
                return
            (member,) = (each for each in self.members.values() if each.endpoint == endpoint)
            queue: Any = self
            try:
                await member.extensions.protocols[MARK](client, queue)
            except (AttributeError, TypeError, ValueError, LookupError) as error:
                loop.call_exception_handler({"message": "handler failed", "exception": error})


async def _peek(client: socket.socket) -> bytes:
    loop = asyncio.get_running_loop()
    is_readable = asyncio.Event()
    loop.add_reader(client, is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(client)
    return client.recv(join_protocol.REQUEST_BYTES_MAX, socket.MSG_PEEK)


def decode_key_list(entry: bytes) -> KeyList:
    """Return the list in a value of `CA_ENTRY`."""
    return KeyList.from_bytes(entry.partition(b"-----END CERTIFICATE-----\n")[2])
