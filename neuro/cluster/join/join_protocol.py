"""Wire format and client of the join protocol: one signed request line, one response line.

The messages contain no secrets and do not use TLS, which would fail for a host with no certificate,
an expired one or a wrong clock. A request is signed by the keys that it names, so a replay yields
only what the original sender got. The CA signs each response, including errors, together with the
unique request, so forged text never reaches an operator's terminal.

    K body . signature by the host key [. signature by the join token's key]
    body . signature by the CA key . CA certificate

Each part is base64, and bodies are JSON. Signed data has a domain separation prefix, so these
signatures are not valid for certificates or TLS handshakes. After a CA rotation, a response also
has the chain of CA keys, so a host that knows an earlier CA can verify it.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import json
import secrets
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from neuro.cluster.join.join_token import (
    JoinError,
    derive_key,
    derive_token_id,
    hash_ca,
)
from neuro.cluster.pki.key_list import CaLink, descends_from
from neuro.util.deadlines import scale_deadline
from neuro.util.units import format_duration_ms

if TYPE_CHECKING:
    import socket

    from neuro.util.units import Address

MARK: Final = b"K"
"""First byte of a join request. It differs from TLS and frames, so the KV port can be shared."""
REQUEST_BYTES_MAX: Final = 65_536
"""Request size limit: enough for the longest key list."""
REQUEST_TIMEOUT_S: Final = scale_deadline(5.0)
RESPONSE_BYTES_MAX: Final = 65_536
"""Response size limit: enough for 64 member addresses, two certificates and the CA chain."""
RESPONSE_TIMEOUT_S: Final = scale_deadline(20.0)
CLOCK_SKEW_S_MAX: Final = 3_600
"""Maximum clock skew. Certificates are backdated by a day; a wrong time zone is the usual cause."""
REQUEST_CONTEXT: Final = b"neurocache join request\0"
RESPONSE_CONTEXT: Final = b"neurocache join response\0"
_ECDSA: Final = ec.ECDSA(hashes.SHA256())
_UNREADABLE: Final = (
    *(ValueError, TypeError, KeyError, RecursionError),
    *(InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion),
)
_MINUTE_S: Final = 60


class NoResponse(JoinError):
    """No authentic response came from the cluster. The same request may be retried."""

    code = "join_no_response"


class ForeignCluster(NoResponse):
    """The response is signed by another CA, which has the hash `ca_hash`."""

    ca_hash: bytes = b""


@dataclass(frozen=True, slots=True)
class JoinRequest:
    """Request from a host to join the cluster or renew its certificate, with valid signatures.

    The sender has proven that it holds the private key for `key` and, if `token_id` is set, that
    join token's secret.
    """

    fields: dict[str, Any]
    key: ec.EllipticCurvePublicKey
    token_id: str

    @property
    def key_name(self) -> str:
        """The sender's public key as a hexadecimal compressed point."""
        return name_key(self.key)


@dataclass(frozen=True, slots=True)
class JoinResponse:
    """The cluster's response to a join request, with a valid CA signature.

    `ahead_s` is how many seconds the local clock is ahead of the cluster's; negative if behind.
    """

    fields: dict[str, Any]
    ca_certificate: x509.Certificate
    ahead_s: int
    own_host: str
    """Local IP address of the connection."""

    def check_clock(self) -> None:
        """Raise `JoinError` if the clock skew is too large for certificates to validate."""
        if abs(self.ahead_s) >= CLOCK_SKEW_S_MAX - _MINUTE_S:
            minutes = round(abs(self.ahead_s) / _MINUTE_S)
            span = format_duration_ms(minutes * _MINUTE_S * 1_000)
            side = "ahead of" if self.ahead_s > 0 else "behind"
            raise JoinError(
                f"this host's clock is {span} {side} the cluster's",
                hint="correct the wrong clock with `timedatectl set-ntp true`",
            )


def encode_request(
    fields: dict[str, Any], key: ec.EllipticCurvePrivateKey, secret: bytes | None
) -> bytes:
    """Encode a join request, signed with the host key and the join token's `secret` if any."""
    payload = {**fields, "key": name_key(key.public_key()), "nonce": secrets.token_hex(16)}
    if secret is not None:
        payload["token_id"] = derive_token_id(secret)
    body = json.dumps(payload).encode()
    parts = [body, key.sign(REQUEST_CONTEXT + body, _ECDSA)]
    if secret is not None:
        parts.append(derive_key(secret).sign(REQUEST_CONTEXT + body))
    return MARK + _join(parts)


async def read_request(client: socket.socket) -> bytes:
    """Read one request line from a socket. The result is empty if it is incomplete or too long.

    Raises:
        OSError: The client disconnected or timed out.
    """
    loop = asyncio.get_running_loop()
    line = bytearray()
    async with asyncio.timeout(REQUEST_TIMEOUT_S):
        while not line.endswith(b"\n"):
            more = await loop.sock_recv(client, REQUEST_BYTES_MAX)
            line += more
            if not more or len(line) > REQUEST_BYTES_MAX:
                return b""
    return bytes(line)


def decode_request(line: bytes) -> JoinRequest | None:
    """Decode a join request. Return None if it is malformed or a signature is invalid."""
    try:
        body, host_signature, *more = _split(line.removeprefix(MARK))
        fields = json.loads(body)
        key = parse_key_name(fields["key"])
        key.verify(host_signature, REQUEST_CONTEXT + body, _ECDSA)
        if "token_id" not in fields:
            return JoinRequest(fields, key, "")
        (token_signature,) = more
        token_id = bytes.fromhex(fields["token_id"])
        Ed25519PublicKey.from_public_bytes(token_id).verify(token_signature, REQUEST_CONTEXT + body)
    except _UNREADABLE:
        return None
    return JoinRequest(fields, key, token_id.hex())


def encode_response(
    request: bytes,
    fields: dict[str, Any],
    ca_certificate: x509.Certificate,
    key: ec.EllipticCurvePrivateKey,
) -> bytes:
    """Encode a join response, signed with the CA key and bound to the raw `request`."""
    body = json.dumps({**fields, "now_s": int(time.time())}).encode()
    der = ca_certificate.public_bytes(Encoding.DER)
    return _join([body, key.sign(_bind(request, der, body), _ECDSA), der])


async def exchange_line(endpoint: Address, request: bytes) -> tuple[bytes, str]:
    """Send a request line. Return the unverified response line and the local IP address.

    Raises:
        NoResponse: The connection failed or timed out.
    """
    try:
        async with asyncio.timeout(RESPONSE_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(*endpoint, limit=RESPONSE_BYTES_MAX)
            try:
                own_host = writer.get_extra_info("sockname")[0]
                writer.write(request)
                return await reader.readline(), own_host
            finally:
                writer.close()
    except (OSError, ValueError) as error:
        raise NoResponse(
            f"no response from the join endpoint `{endpoint}`: {str(error) or 'timed out'}",
            hint="check that the member is running and that its firewall allows this host on TCP "
            f"port {endpoint.port}",
        ) from error


async def send_request(endpoint: Address, request: bytes, ca_hash: bytes) -> JoinResponse:
    """Send a join request, and verify that the CA `ca_hash` or a successor signed the response.

    Raises:
        NoResponse: No response arrived, or it was not signed by that CA.
        JoinError: The cluster rejected the request.
    """
    line, own_host = await exchange_line(endpoint, request)
    message = f"the response from `{endpoint}` is not signed by the cluster's CA"
    hint = "check that a member with `cluster.managed_ca` runs at that address; no secret was sent"
    found = _decode_response(line, request)
    if found is None:
        raise NoResponse(message, hint=hint)
    fields, ca_certificate, chain = found
    signer = hash_ca(ca_certificate)
    if signer != ca_hash:
        is_successor = descends_from(chain, ca_hash) and chain[-1].ca_hash == signer
        if not is_successor:
            raise ForeignCluster(message, hint=hint, ca_hash=signer)
    if "error" in fields:
        raise JoinError(fields["error"], hint=fields["hint"])
    return JoinResponse(fields, ca_certificate, int(time.time()) - fields["now_s"], own_host)


def _decode_response(
    line: bytes, request: bytes
) -> tuple[dict[str, Any], x509.Certificate, list[CaLink]] | None:
    """Decode a response that is signed by the CA that it names, which may be any CA."""
    try:
        body, signature, der = _split(line)
        ca_certificate = x509.load_der_x509_certificate(der)
        key = ca_certificate.public_key()
        if not isinstance(key, ec.EllipticCurvePublicKey):
            return None
        key.verify(signature, _bind(request, der, body), _ECDSA)
        fields = dict(json.loads(body))
        chain = [CaLink(*map(str, link)) for link in fields.get("ca_chain", ())]
    except _UNREADABLE:
        return None
    return fields, ca_certificate, chain


def _bind(request: bytes, ca_certificate: bytes, body: bytes) -> bytes:
    return (
        RESPONSE_CONTEXT
        + hashlib.sha256(request).digest()
        + hashlib.sha256(ca_certificate).digest()
        + body
    )


def parse_key_name(name: Any) -> ec.EllipticCurvePublicKey:
    """Decode the result of `name_key`, or raise ValueError or TypeError."""
    return ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), bytes.fromhex(name))


def name_key(key: ec.EllipticCurvePublicKey) -> str:
    """Encode a P-256 public key as a hexadecimal compressed point."""
    return key.public_bytes(Encoding.X962, PublicFormat.CompressedPoint).hex()


def _join(parts: list[bytes]) -> bytes:
    return b".".join(map(base64.b64encode, parts)) + b"\n"


def _split(line: bytes) -> list[bytes]:
    return [base64.b64decode(part, validate=True) for part in line.removesuffix(b"\n").split(b".")]
