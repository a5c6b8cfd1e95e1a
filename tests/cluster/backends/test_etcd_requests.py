"""The etcd client against scripted responses: failover, errors, tokens, paging and connections."""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import AsyncIterator

import pytest

from neuro.cluster.backends.etcd import client as client_module
from neuro.cluster.backends.etcd import login
from neuro.cluster.backends.etcd.client import (
    DENIED,
    IDLE_COUNT_MAX,
    PAGE_BYTES,
    REQUEST_S,
    EtcdAccess,
    EtcdClient,
    EtcdCompacted,
    EtcdRejected,
    Events,
    Item,
    encode_base64,
)
from neuro.cluster.backends.replicated_log import LogUnavailable
from neuro.config.secret import Secret
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.util.units import Address
from tests.cluster.backends.memory_etcd import EXHAUSTED, OUT_OF_RANGE, UNAVAILABLE
from tests.cluster.backends.memory_network import (
    STREAM_HEAD,
    Connection,
    MemoryNetwork,
    Request,
    encode_chunk,
    encode_error,
    encode_response,
    replace_network,
)
from tests.cluster.replica_group import run_ready_tasks

pytestmark = pytest.mark.virtual_time

HEADER = {"header": {"revision": "5"}}
OK = encode_response(HEADER)
SILENCE = b""
CLOSE = b"close"
NOBODY = Address("127.0.0.1", 99)
TOKEN_EXPIRED = encode_error(16, "etcdserver: invalid auth token")


@pytest.fixture
async def network() -> AsyncIterator[MemoryNetwork]:
    async with replace_network() as made:
        yield made


def script(network: MemoryNetwork, *responses: bytes | list[bytes]) -> Address:
    """Start a server that sends these responses, and then `OK`. A list is sent piece by piece."""
    remaining = deque(responses)

    async def respond(_request: Request, connection: Connection) -> None:
        response = remaining.popleft() if remaining else OK
        for piece in [response] if isinstance(response, bytes) else response:
            await run_ready_tasks()
            if piece == CLOSE:
                connection.end()
            else:
                connection.send(piece)

    return network.serve(respond)


def connect(*endpoints: Address, has_password: bool = False) -> EtcdClient:
    return EtcdClient(EtcdAccess(endpoints, None, "edge", Secret("pw") if has_password else None))


def list_ports(network: MemoryNetwork) -> list[int]:
    return [request.port for request in network.requests]


def encode_page(key: bytes, size_bytes: int, *, revision: int = 5, more: bool = True) -> bytes:
    kv = {"key": encode_base64(key), "value": encode_base64(bytes(size_bytes)), "mod_revision": "2"}
    return encode_response({"header": {"revision": str(revision)}, "kvs": [kv], "more": more})


def encode_stream(*lines: object) -> bytes:
    chunks = [encode_chunk(json.dumps(line).encode() + b"\n") for line in lines]
    return STREAM_HEAD + b"".join(chunks) + encode_chunk(b"")


async def read_watch(client: EtcdClient, start: int = 6) -> None:
    async with asyncio.timeout(60):
        async for _ in client.watch(b"a", b"z", start):
            pass


# -- Failover and errors.

IN_DOUBT = [
    pytest.param(SILENCE, id="timeout"),
    pytest.param(CLOSE, id="closed"),
    pytest.param(b"not HTTP\r\n", id="malformed"),
    pytest.param(encode_error(UNAVAILABLE, "request timed out"), id="unavailable"),
    pytest.param(encode_response("bad gateway", 502), id="proxy error"),
]


@pytest.mark.parametrize("response", IN_DOUBT)
async def test_write_in_doubt_is_not_repeated_and_the_next_uses_another_member(
    network: MemoryNetwork, response: bytes
) -> None:
    client = connect(script(network, OK, response), script(network))
    await client.put(b"k", b"v")
    with pytest.raises(OutcomeUnknown):
        await client.put(b"k", b"v")
    assert (client.is_healthy, client.failure_count) == (False, 1)
    assert await client.put(b"k", b"v") == 5
    assert (client.is_healthy, list_ports(network)) == (True, [1, 1, 2])


@pytest.mark.parametrize("response", IN_DOUBT)
async def test_read_is_repeated_at_another_member(network: MemoryNetwork, response: bytes) -> None:
    client = connect(script(network, response), script(network))
    assert (await client.read(b"k")).revision == 5


async def test_write_is_repeated_while_it_is_known_to_have_had_no_effect(
    network: MemoryNetwork,
) -> None:
    leaderless = script(network, encode_error(UNAVAILABLE, "etcdserver: no leader"))
    assert await connect(NOBODY, leaderless, script(network)).put(b"k", b"v") == 5


@pytest.mark.parametrize(("method", "kind"), [("range", LogUnavailable), ("txn", OutcomeUnknown)])
async def test_only_a_write_can_have_an_unknown_outcome(
    network: MemoryNetwork, method: str, kind: type[Exception]
) -> None:
    with pytest.raises(kind, match="does not respond"):
        await connect(script(network, SILENCE)).call_kv(method, {})


@pytest.mark.parametrize(
    ("response", "kind"),
    [
        (encode_error(DENIED), EtcdRejected),
        (encode_error(OUT_OF_RANGE), EtcdCompacted),
        (encode_response("page not found", 404), EtcdRejected),
    ],
    ids=["denied", "compacted", "not etcd"],
)
async def test_rejection_is_final(
    network: MemoryNetwork, response: bytes, kind: type[Exception]
) -> None:
    client = connect(script(network, response), script(network), has_password=True)
    with pytest.raises(kind):
        await client.read(b"k")
    assert (client.is_healthy, list_ports(network)) == (True, [1])


@pytest.mark.parametrize(
    ("response", "cause"),
    [
        (encode_response("404 page not found", 404), "enable-grpc-gateway"),
        (encode_error(UNAVAILABLE, 'connection error: desc = "transport"'), "own certificate"),
        (CLOSE, "if etcd uses TLS"),
    ],
)
async def test_unsuitable_setting_of_etcd_is_named(
    network: MemoryNetwork, response: bytes, cause: str
) -> None:
    with pytest.raises((EtcdRejected, LogUnavailable), match=cause):
        await connect(script(network, response)).read(b"k")


async def test_concurrent_failures_skip_only_one_member(network: MemoryNetwork) -> None:
    client = connect(script(network, CLOSE, CLOSE), script(network), script(network))
    await asyncio.gather(client.read(b"k"), client.read(b"k"))
    assert list_ports(network) == [1, 1, 2, 2]


async def test_canceled_request_closes_its_connection_and_changes_the_member(
    network: MemoryNetwork,
) -> None:
    client = connect(script(network, SILENCE), other := script(network))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.read(b"k"), 1)
    assert (client.endpoint, network.count_open()) == (str(other), 0)


@pytest.mark.parametrize(
    ("version", "status", "reason"),
    [
        ("3.4.0", 200, ""),
        ("3.10.1", 200, ""),
        ("3.3.27", 200, "runs version 3.3.27"),
        ("4", 200, "runs version 4"),
        ("new.er", 200, "is not etcd"),
        ("3.5.0", 404, "is not etcd"),
    ],
)
async def test_only_etcd_3_4_or_later_is_accepted(
    network: MemoryNetwork, version: str, status: int, reason: str
) -> None:
    client = connect(script(network, encode_response({"etcdserver": version}, status)))
    if reason:
        with pytest.raises(EtcdRejected, match=reason):
            await client.check_version()
    else:
        await client.check_version()


async def test_alarm_is_unknown_to_a_user_without_permission(network: MemoryNetwork) -> None:
    assert not await connect(script(network, encode_error(DENIED))).has_alarm()


# -- Authentication.


class Accounts:
    """A server that accepts only its newest token."""

    def __init__(self, network: MemoryNetwork) -> None:
        self.login_s = 0.0
        self.read_s = 0.0
        self.login_count = 0
        self.token = ""
        self.password = "pw"
        self.access = EtcdAccess((network.serve(self._respond),), None, "edge", Secret("pw"))

    async def _respond(self, request: Request, connection: Connection) -> None:
        if request.path != "/v3/auth/authenticate":
            await asyncio.sleep(self.read_s)
            connection.send(OK if request.token == self.token else TOKEN_EXPIRED)
            return
        self.login_count += 1
        await asyncio.sleep(self.login_s)
        if request.body == {"name": "edge", "password": self.password}:
            self.token = f"token-{self.login_count}"
            connection.send(encode_response({"token": self.token}))
        else:
            connection.send(encode_error(3, "wrong"))


async def test_expired_token_is_replaced_and_the_request_repeated(network: MemoryNetwork) -> None:
    accounts = Accounts(network)
    client = EtcdClient(accounts.access)
    await client.read(b"k")
    network.requests.clear()
    accounts.token = ""
    assert await client.put(b"k", b"v") == 5
    assert [request.token for request in network.requests] == ["token-1", None, "token-2"]


async def test_requests_of_all_clients_of_a_node_share_one_login(network: MemoryNetwork) -> None:
    accounts = Accounts(network)
    accounts.login_s = 1
    clients = [EtcdClient(accounts.access) for _ in range(2)]
    await asyncio.gather(*(client.read(b"k") for client in clients * 3))
    assert accounts.login_count == 1


async def test_slow_login_continues_after_its_requests_have_failed(network: MemoryNetwork) -> None:
    accounts = Accounts(network)
    accounts.login_s = 100
    client = EtcdClient(accounts.access)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.read(b"k"), 1)
    with pytest.raises(LogUnavailable, match="has not completed the login"):
        await client.put(b"k", b"v")
    await asyncio.sleep(accounts.login_s)
    assert await client.put(b"k", b"v") == 5
    assert (accounts.login_count, len(network.requests)) == (1, 3)


async def test_late_rejection_of_an_old_token_keeps_the_new_one(network: MemoryNetwork) -> None:
    accounts = Accounts(network)
    client = EtcdClient(accounts.access)
    await client.read(b"k")
    accounts.access.login.replace("an old token", lambda: pytest.fail("another login"))
    await client.read(b"k")
    assert accounts.login_count == 1


async def test_token_is_kept_while_etcd_is_frozen_or_slow(network: MemoryNetwork) -> None:
    accounts = Accounts(network)
    client = EtcdClient(accounts.access)
    await client.read(b"k")
    for delay_s in (100, 2 * REQUEST_S, REQUEST_S / 2):
        accounts.read_s = delay_s
        await client.discard_blocked_token()
        assert accounts.access.login.token == "token-1"


async def test_failed_logins_are_repeated_less_and_less_often(network: MemoryNetwork) -> None:
    accounts = Accounts(network)
    accounts.password = "other"
    client = EtcdClient(accounts.access)
    for _ in range(60):
        with pytest.raises(EtcdRejected, match="authentication failed"):
            await client.read(b"k")
        await asyncio.sleep(1)
    assert 5 <= accounts.login_count <= 9
    accounts.password = "pw"
    await asyncio.sleep(login.RETRY_S_MAX)
    assert await client.put(b"k", b"v") == 5


async def test_closing_the_client_ends_its_login(network: MemoryNetwork) -> None:
    accounts = Accounts(network)
    accounts.login_s = 100
    client = EtcdClient(accounts.access)
    reading = asyncio.create_task(client.read(b"k"))
    await run_ready_tasks()
    client.close()
    with pytest.raises(LogUnavailable):
        await reading
    assert network.count_open() == 0


@pytest.mark.parametrize(
    ("has_password", "reason"),
    [(False, "requires a user name and a password"), (True, "failed for user `edge`: wrong")],
)
async def test_missing_or_wrong_password_is_named(
    network: MemoryNetwork, has_password: bool, reason: str
) -> None:
    server = script(network, TOKEN_EXPIRED, encode_error(3, "wrong"))
    with pytest.raises(EtcdRejected, match=reason):
        await connect(server, has_password=has_password).read(b"k")


async def test_failed_watch_keeps_the_token(network: MemoryNetwork) -> None:
    token = encode_response({"token": "first"})
    server = script(network, TOKEN_EXPIRED, token, OK, encode_stream(), encode_error(DENIED))
    client = connect(server, has_password=True)
    await client.read(b"k")
    for kind in (LogUnavailable, EtcdRejected):
        with pytest.raises(kind):
            await read_watch(client)
    await client.read(b"k")
    assert [request.token for request in network.requests[2:]] == ["first"] * 4


# -- Paging.


async def test_pages_are_read_at_one_revision_and_sized_by_their_values(
    network: MemoryNetwork,
) -> None:
    pages = (
        encode_page(b"a", 1),
        encode_page(b"b", PAGE_BYTES // 4, revision=6),
        encode_page(b"c", 1, revision=7, more=False),
    )
    page = await connect(script(network, *pages)).read(b"a", b"z")
    assert (page.revision, [item.key for item in page.items]) == (5, [b"a", b"b", b"c"])
    bodies = [request.body for request in network.requests]
    assert [(body["revision"], body["limit"]) for body in bodies] == [(0, 8), (5, 16), (5, 3)]
    assert bodies[2]["key"] == encode_base64(b"b\0")


async def test_page_that_is_too_large_is_reduced_to_one_key(network: MemoryNetwork) -> None:
    client = connect(script(network, *[encode_error(EXHAUSTED)] * 2))
    with pytest.raises(EtcdRejected):
        await client.read(b"a", b"z")
    assert [request.body["limit"] for request in network.requests] == [8, 1]


# -- Watches.


async def test_watch_joins_lines_that_arrive_in_pieces(network: MemoryNetwork) -> None:
    event = {"type": "DELETE", "kv": {"key": encode_base64(b"k"), "mod_revision": "6"}}
    stream = encode_stream(
        {"result": {**HEADER, "created": True}},
        {"result": {"header": {}, "events": [event], "fragment": True}},
    )
    client = connect(script(network, [stream[at : at + 50] for at in range(0, len(stream), 50)]))
    watch = client.watch(b"a", b"z", 6)
    assert await anext(watch) == Events(5, [], is_complete=True)
    assert await anext(watch) == Events(0, [Item(b"k", b"", 6, is_deleted=True)], is_complete=False)
    with pytest.raises(LogUnavailable, match="closed the watch"):
        await anext(watch)
    assert network.count_open() == 0


@pytest.mark.parametrize(
    ("line", "kind", "reason"),
    [
        ({"error": {"message": "no permission"}}, EtcdRejected, "no permission"),
        ({"result": {**HEADER, "canceled": True, "cancel_reason": "why"}}, EtcdRejected, "why"),
        ({"result": {**HEADER, "canceled": True, "compact_revision": "9"}}, EtcdCompacted, "comp"),
        ({"result": {"header": {"revision": "4"}, "created": True}}, EtcdCompacted, "backup"),
    ],
)
async def test_watch_that_cannot_continue_raises_the_reason(
    network: MemoryNetwork, line: object, kind: type[Exception], reason: str
) -> None:
    with pytest.raises(kind, match=reason):
        await read_watch(connect(script(network, encode_stream(line))))


async def test_failed_watch_changes_the_member(network: MemoryNetwork) -> None:
    unroutable = Address("127.0.0.1", 98)
    network.unroutable_ports.add(unroutable.port)
    members = NOBODY, unroutable, script(network, CLOSE), script(network, SILENCE), script(network)
    client = connect(*members)
    for kind in (LogUnavailable, LogUnavailable, OutcomeUnknown, TimeoutError):
        with pytest.raises(kind):
            await read_watch(client)
    assert client.endpoint == str(members[-1])


# -- Connections.


async def test_some_idle_connections_are_kept_until_the_client_closes(
    network: MemoryNetwork,
) -> None:
    client = connect(script(network))
    await asyncio.gather(*(client.read(b"k") for _ in range(IDLE_COUNT_MAX + 1)))
    assert network.count_open() == IDLE_COUNT_MAX
    reading = asyncio.create_task(client.read(b"k"))
    await asyncio.sleep(0)
    client.close()
    await reading
    assert (len(network.connections), network.count_open()) == (IDLE_COUNT_MAX + 1, 0)


@pytest.mark.parametrize("cause", ["header", "end of stream", "reset"])
async def test_write_does_not_use_a_connection_that_the_server_has_closed(
    network: MemoryNetwork, cause: str
) -> None:
    headers = b"Connection: close\r\n" if cause == "header" else b""
    client = connect(script(network, encode_response(HEADER, headers=headers)))
    await client.read(b"k")
    [first] = network.connections
    if cause == "header":
        assert first.is_closing()
    elif cause == "end of stream":
        first.end()
    else:
        first.close()
    assert await client.put(b"k", b"v") == 5
    assert (len(network.connections), network.count_open()) == (2, 1)


async def test_informational_response_is_skipped(network: MemoryNetwork) -> None:
    server = script(network, [b"HTTP/1.1 100 Continue\r\n\r\n", OK[:-3], OK[-3:]])
    assert await connect(server).put(b"k", b"v") == 5


async def test_response_above_the_size_limit_is_abandoned(
    network: MemoryNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_module, "RESPONSE_BYTES_MAX", len(json.dumps(HEADER)))
    client = connect(script(network, OK, encode_response({"header": {"revision": "55"}})))
    await client.put(b"k", b"v")
    with pytest.raises(OutcomeUnknown, match="exceeds"):
        await client.put(b"k", b"v")
