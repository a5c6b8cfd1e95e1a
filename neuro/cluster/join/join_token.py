"""The one word that lets a machine in: where to ask, whom to believe, a secret, and an end.

Owns its form. The secret is the seed of a key that signs the machine's request, so it never
travels, and the group keeps only the public half: whoever reads the wire, the log or a backup can
not join with what he finds. The authority is named by its key, which a renewal does not change.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import re
import secrets
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from neuro.errors import NeuroCacheError
from neuro.units import Address, parse_address

if TYPE_CHECKING:
    from cryptography import x509

PREFIX: Final = "nc1_"
INVITE: Final = "run `neurocache ctl join-token create` on a member to get a new join command"
_END_BYTES: Final = 4
_SECRET_BYTES: Final = 16
_HASH_BYTES: Final = 16
_CHECK_BYTES: Final = 3
"""Tells a letter that was lost in copying from a token that is refused."""
_WORD = re.compile(rf"{PREFIX}([A-Za-z0-9_-]{{1,512}})")


class EnrolmentError(NeuroCacheError):
    """A machine is not let in, or a certificate not renewed; `hint` says what to do."""

    code = "not_enrolled"
    hint: str = ""


@dataclass(frozen=True, slots=True)
class Token:
    """`ends_s` is wall seconds, and only for messages: the group goes by what it has kept."""

    door: Address
    authority: bytes
    secret: bytes = field(repr=False)
    ends_s: int

    def to_text(self) -> str:
        """One word, which a shell leaves alone."""
        raw = self.ends_s.to_bytes(_END_BYTES) + self.secret + self.authority
        raw += str(self.door).encode("ascii")
        return PREFIX + base64.urlsafe_b64encode(raw + _sum_up(raw)).decode().rstrip("=")

    @classmethod
    def from_text(cls, text: str) -> Token:
        """What `to_text` gave.

        Raises:
            EnrolmentError: it is not that. No message repeats it.
        """
        found, hash_at = _WORD.fullmatch(text.strip()), _END_BYTES + _SECRET_BYTES
        with contextlib.suppress(ValueError):
            whole = base64.urlsafe_b64decode(f"{found[1]}==" if found else "")
            raw = whole[:-_CHECK_BYTES]
            door = parse_address(raw[hash_at + _HASH_BYTES :].decode("ascii"))
            if whole[-_CHECK_BYTES:] == _sum_up(raw):
                authority, secret = raw[hash_at : hash_at + _HASH_BYTES], raw[_END_BYTES:hash_at]
                return cls(door, authority, secret, int.from_bytes(raw[:_END_BYTES]))
        raise EnrolmentError(
            "invalid or incomplete join token",
            hint=f"copy it again: it is one word that starts with {PREFIX}",
        )


def draw_secret() -> bytes:
    """For a new invitation."""
    return secrets.token_bytes(_SECRET_BYTES)


def derive_key(secret: bytes) -> Ed25519PrivateKey:
    """What shows that somebody knows a secret."""
    seed = hashlib.sha256(b"neurocache invitation\0" + secret).digest()
    return Ed25519PrivateKey.from_private_bytes(seed)


def name_invitation(secret: bytes) -> str:
    """All that a group knows of a secret: the public half of its key, in hexadecimal digits."""
    return derive_key(secret).public_key().public_bytes_raw().hex()


def hash_authority(certificate: x509.Certificate) -> bytes:
    """What a token says of the authority."""
    key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(key).digest()[:_HASH_BYTES]


def _sum_up(raw: bytes) -> bytes:
    return hashlib.sha256(raw).digest()[:_CHECK_BYTES]
