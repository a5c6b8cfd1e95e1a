"""The join protocol: which requests and responses are authentic, and their limits."""

from __future__ import annotations

import asyncio
import base64
import json
import socket
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.join.join_protocol import (
    CLOCK_SKEW_S_MAX,
    MARK,
    REQUEST_BYTES_MAX,
    REQUEST_CONTEXT,
    REQUEST_TIMEOUT_S,
    RESPONSE_TIMEOUT_S,
    ForeignCluster,
    JoinResponse,
    NoResponse,
    decode_request,
    encode_request,
    encode_response,
    name_key,
    read_request,
    send_request,
)
from neuro.cluster.join.join_token import (
    JoinError,
    derive_key,
    derive_token_id,
    generate_secret,
    hash_ca,
)
from neuro.cluster.pki import ca
from neuro.cluster.pki.key_list import KeyList
from neuro.util.units import parse_address
from tests.cluster.join.simulated_cluster import (
    CLIENT_HOST,
    SimulatedCluster,
    make_key,
)

pytestmark = pytest.mark.virtual_time

ENDPOINT = "10.0.0.9:7002"
REQUEST = b"Krequest\n"


def encode_line(*parts: bytes) -> bytes:
    return b".".join(map(base64.b64encode, parts)) + b"\n"


async def receive(cluster: SimulatedCluster, response: bytes, delay_s: float = 0) -> JoinResponse:
    """Send `REQUEST` with the first CA pinned, to an endpoint that returns `response`."""
    cluster.listen(ENDPOINT, response, delay_s)
    return await send_request(parse_address(ENDPOINT), REQUEST, hash_ca(cluster.first_ca[0]))


async def read_sent(data: bytes, *, is_closed: bool = False) -> bytes:
    near, far = socket.socketpair()
    with near, far:
        far.setblocking(False)
        near.sendall(data)
        if is_closed:
            near.close()
        return await read_request(far)


def test_request_names_a_token_only_with_the_signature_of_its_secret() -> None:
    key = make_key()
    secret = generate_secret()
    for given, token_id in ((None, ""), (secret, derive_token_id(secret))):
        request = decode_request(encode_request({"op": "inspect"}, key, given))
        assert request is not None
        assert (request.key, request.token_id) == (key.public_key(), token_id)
    assert encode_request({}, key, None).count(b".") == 1


def test_request_with_a_missing_or_foreign_signature_is_invalid() -> None:
    key = make_key()
    secret = generate_secret()
    fields = {"key": name_key(key.public_key()), "token_id": derive_token_id(secret)}
    body = json.dumps(fields).encode()
    signed = REQUEST_CONTEXT + body
    ecdsa = ec.ECDSA(hashes.SHA256())
    by_host = key.sign(signed, ecdsa)
    by_token = derive_key(secret).sign(signed)
    assert decode_request(MARK + encode_line(body, by_host, by_token)) is not None
    for signatures in (
        [by_host],
        [by_host, derive_key(generate_secret()).sign(signed)],
        [make_key().sign(signed, ecdsa), by_token],
        [key.sign(body, ecdsa), by_token],
    ):
        assert decode_request(MARK + encode_line(body, *signatures)) is None


def test_equal_requests_have_different_bodies() -> None:
    key = make_key()
    assert len({encode_request({}, key, None).partition(b".")[0] for _ in range(2)}) == 2


async def test_request_is_read_only_if_it_is_complete_and_within_the_limit() -> None:
    longest = b"x" * (REQUEST_BYTES_MAX - 1) + b"\n"
    assert await read_sent(longest) == longest
    assert await read_sent(b"x" + longest) == b""
    assert await read_sent(b"incomplete", is_closed=True) == b""


async def test_incomplete_request_times_out() -> None:
    loop = asyncio.get_running_loop()
    started_s = loop.time()
    with pytest.raises(TimeoutError):
        await read_sent(b"incomplete")
    assert loop.time() - started_s == pytest.approx(REQUEST_TIMEOUT_S)


async def test_response_of_the_pinned_ca_reports_the_clock_difference(
    cluster: SimulatedCluster,
) -> None:
    line = encode_response(REQUEST, {"node": 4}, *cluster.first_ca)
    cluster.now_s += 7
    response = await receive(cluster, line)
    assert (response.fields["node"], response.ahead_s, response.own_host) == (4, 7, CLIENT_HOST)
    with pytest.raises(NoResponse, match="timed out"):
        await receive(cluster, line, delay_s=RESPONSE_TIMEOUT_S + 1)


async def test_replayed_or_forged_response_is_not_shown(cluster: SimulatedCluster) -> None:
    certificate, key = cluster.first_ca
    fields = {"error": "forged text", "hint": "forged text"}
    other_key: Any = ed25519.Ed25519PrivateKey.generate()
    name = x509.Name([])
    other_type = ca.start_certificate(name, name, other_key.public_key(), 1).sign(other_key, None)
    for line in (
        b"",
        encode_response(b"Kanother request\n", fields, certificate, key),
        encode_response(REQUEST, fields, certificate, make_key()),
        encode_response(REQUEST, fields, *ca.make_ca("test")),
        encode_line(b"{}", b"signature", other_type.public_bytes(Encoding.DER)),
    ):
        with pytest.raises(NoResponse, match="not signed by the cluster's CA"):
            await receive(cluster, line)


async def test_other_ca_is_accepted_only_as_the_end_of_a_chain_from_the_pinned_one(
    cluster: SimulatedCluster,
) -> None:
    certificate, key = cluster.first_ca
    successor = ca.make_ca("successor")
    thief = ca.make_ca("thief")
    start = KeyList.start(certificate)
    chain = start.with_next_ca(key, successor[1].public_key()).ca_chain
    forged = start.with_next_ca(thief[1], thief[1].public_key()).ca_chain
    response = await receive(cluster, encode_response(REQUEST, {"ca_chain": chain}, *successor))
    assert response.ca_certificate == successor[0]
    for claimed in (chain, forged):
        with pytest.raises(ForeignCluster) as caught:
            await receive(cluster, encode_response(REQUEST, {"ca_chain": claimed}, *thief))
        assert caught.value.ca_hash == hash_ca(thief[0])


@pytest.mark.parametrize(("sign", "side"), [(1, "ahead of"), (-1, "behind")])
def test_clock_is_rejected_from_one_minute_below_the_limit(sign: int, side: str) -> None:
    certificate, _ = ca.make_ca("test")
    limit_s = CLOCK_SKEW_S_MAX - 60
    JoinResponse({}, certificate, sign * (limit_s - 1), "").check_clock()
    with pytest.raises(JoinError, match=f"{side} the cluster's"):
        JoinResponse({}, certificate, sign * limit_s, "").check_clock()
