"""Join token format: join endpoint, CA key hash, secret and expiry time.

The secret seeds a key that signs the join request. It is never transmitted, and the cluster stores
only the public key, so reading the network, the log or a backup does not allow joining. The CA is
identified by its key, which stays the same across renewals.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import re
import secrets
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from neuro.cluster.pki.key_list import CA_HASH_BYTES, encode_public_key
from neuro.errors import NeuroCacheError
from neuro.util.units import Address, parse_address

if TYPE_CHECKING:
    from collections.abc import Mapping

    from cryptography import x509

PREFIX: Final = "nc1_"
REISSUE_HINT: Final = "run `neurocache ctl join-token create` on a member to get a new join command"
_END_BYTES: Final = 4
_SECRET_BYTES: Final = 16
_CHECK_BYTES: Final = 3
"""Checksum length. The checksum distinguishes a copying mistake from a rejected token."""
_TOKEN_PATTERN = re.compile(rf"{PREFIX}([A-Za-z0-9_-]{{1,512}})")


class JoinError(NeuroCacheError):
    """A join or certificate renewal failed. `hint` suggests a fix."""

    code = "join_failed"
    hint: str = ""


@dataclass(frozen=True, slots=True)
class JoinToken:
    """A decoded join token. `expires_at_s` is informational; the cluster enforces expiry."""

    endpoint: Address
    ca_hash: bytes
    secret: bytes = field(repr=False)
    expires_at_s: int

    @classmethod
    def from_registration(cls, secret: bytes, reply: Mapping[str, Any]) -> JoinToken:
        """Build the token for `secret` from the reply to the `join_token_create` API operation."""
        endpoint = parse_address(reply["endpoint"])
        ca_hash = bytes.fromhex(reply["ca_hash"])
        return cls(endpoint, ca_hash, secret, reply["expires_at_s"])

    def to_text(self) -> str:
        """Encode the token as one string that needs no shell quoting."""
        raw = self.expires_at_s.to_bytes(_END_BYTES) + self.secret + self.ca_hash
        raw += str(self.endpoint).encode("ascii")
        return PREFIX + base64.urlsafe_b64encode(raw + _checksum(raw)).decode().rstrip("=")

    @classmethod
    def from_text(cls, text: str) -> JoinToken:
        """Decode a token encoded by `to_text`.

        Raises:
            JoinError: The token is malformed. The message does not include it.
        """
        found = _TOKEN_PATTERN.fullmatch(text.strip())
        hash_at = _END_BYTES + _SECRET_BYTES
        endpoint_at = hash_at + CA_HASH_BYTES
        with contextlib.suppress(ValueError):
            decoded = base64.urlsafe_b64decode(f"{found[1]}==" if found else "")
            raw = decoded[:-_CHECK_BYTES]
            endpoint = parse_address(raw[endpoint_at:].decode("ascii"))
            if decoded[-_CHECK_BYTES:] == _checksum(raw):
                expires_at_s = int.from_bytes(raw[:_END_BYTES])
                secret = raw[_END_BYTES:hash_at]
                ca_hash = raw[hash_at:endpoint_at]
                return cls(endpoint, ca_hash, secret, expires_at_s)
        raise JoinError(
            "invalid or incomplete join token",
            hint=f"copy it again: it is one word that starts with {PREFIX}",
        )


def generate_secret() -> bytes:
    """Generate the random secret of a new join token."""
    return secrets.token_bytes(_SECRET_BYTES)


def derive_key(secret: bytes) -> Ed25519PrivateKey:
    """Derive the signing key that proves possession of a join token's secret."""
    seed = hashlib.sha256(b"neurocache join token\0" + secret).digest()
    return Ed25519PrivateKey.from_private_bytes(seed)


def derive_token_id(secret: bytes) -> str:
    """Return the ID under which the cluster stores a token: its public key in hexadecimal."""
    return derive_key(secret).public_key().public_bytes_raw().hex()


def hash_ca(certificate: x509.Certificate) -> bytes:
    """Return the truncated SHA-256 of a CA's public key, which a join token pins."""
    return hashlib.sha256(encode_public_key(certificate.public_key())).digest()[:CA_HASH_BYTES]


def _checksum(raw: bytes) -> bytes:
    return hashlib.sha256(raw).digest()[:_CHECK_BYTES]
