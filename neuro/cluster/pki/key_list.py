"""The list of public keys that a cluster with a managed CA accepts.

Every member holds the CA key, and a removed member keeps its copy. A CA signature therefore
does not prove membership. The list does: it binds each identity to one public key and one role.

The list also carries the history of the CA. Each CA key signs its successor, so a member that was
offline during rotations can verify the current CA from the one that it knows.

The encoding is one line of JSON, then one line with the current CA's signature of it.
"""

from __future__ import annotations

import base64
import hashlib
import json
from dataclasses import asdict, dataclass, field, replace
from typing import TYPE_CHECKING, Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_der_public_key

from neuro.kvstore.mtls.certificates import (
    CertificateError,
    Identity,
    IdentityKind,
    read_identity,
    read_role,
)

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes

    from neuro.kvstore.mtls.certificates import TlsFiles
    from neuro.kvstore.mtls.trust_store import TrustStore

FILE_SUFFIX: Final = ".accepted-keys"
CA_HASH_BYTES: Final = 16
CA_COUNT_MAX: Final = 64
"""CA keys remembered. A member that has missed more rotations must be replaced."""
_LIST_CONTEXT: Final = b"neurocache key list\0"
_SUCCESSOR_CONTEXT: Final = b"neurocache next ca\0"
_ECDSA: Final = ec.ECDSA(hashes.SHA256())
_MALFORMED: Final = (ValueError, TypeError, KeyError, IndexError, AttributeError, RecursionError)


class ListedKey(NamedTuple):
    """An accepted key: the hexadecimal SHA-256 of its DER SubjectPublicKeyInfo, and its role."""

    sha256: str
    role: str


class CaLink(NamedTuple):
    """A CA's DER SubjectPublicKeyInfo and its predecessor's signature of it, both in base64."""

    key: str
    signature: str = ""

    @property
    def ca_hash(self) -> bytes:
        """The hash by which join tokens and members pin this CA."""
        return hashlib.sha256(base64.b64decode(self.key)).digest()[:CA_HASH_BYTES]


@dataclass(frozen=True, slots=True)
class KeyList:
    """One version of the accepted keys. Call `sign` after a change, to encode it.

    Attributes:
        ca_chain: The CA keys from oldest to current.
        keys: The accepted key of each identity, by its URN.
        is_enforced: Whether unlisted identities are rejected. In a cluster that was set up
            manually, a CA signature is enough for them until the first rotation.
        serial: Increases with every change. A member never goes back to a lower one.
        rotation_count: How often the CA has been replaced.
        removed: The removed members that no further rotation is due for.
    """

    ca_chain: tuple[CaLink, ...]
    keys: Mapping[str, ListedKey] = field(default_factory=dict)
    is_enforced: bool = False
    serial: int = 0
    rotation_count: int = 0
    removed: tuple[int, ...] = ()
    encoded: bytes = field(default=b"", compare=False, repr=False)

    @classmethod
    def start(cls, ca_certificate: x509.Certificate) -> KeyList:
        """Return an empty list for a CA without a predecessor."""
        return cls((CaLink(_to_text(encode_public_key(ca_certificate.public_key()))),))

    @classmethod
    def from_bytes(cls, encoded: bytes) -> KeyList:
        """Decode a list without verifying its signature.

        Raises:
            CertificateError: The input is malformed.
        """
        try:
            fields = json.loads(encoded.partition(b"\n")[0])
            found = cls(
                tuple(CaLink(*map(str, link)) for link in fields["ca_chain"]),
                {urn: ListedKey(*map(str, key)) for urn, key in fields["keys"].items()},
                bool(fields["is_enforced"]),
                int(fields["serial"]),
                int(fields["rotation_count"]),
                tuple(map(int, fields["removed"])),
                encoded,
            )
            _ = found.ca_hash
        except (*_MALFORMED, OverflowError) as error:
            raise CertificateError(f"invalid list of accepted keys: {error}") from error
        return found

    @property
    def ca_hash(self) -> bytes:
        """The hash of the current CA key."""
        return self.ca_chain[-1].ca_hash

    def check(self, der: bytes) -> bool:
        """Return whether a DER certificate's key is listed. Implements `Allowlist`.

        Raises:
            CertificateError: The key is not listed, but has to be.
        """
        urn, key = describe_certificate(der)
        listed = self.keys.get(urn)
        if listed is None and not self.is_enforced:
            return False
        if listed != key:
            raise CertificateError(f"the cluster does not list this key for `{urn}`")
        return True

    def find_node(self, node: int) -> ListedKey | None:
        """Return the listed key of a node ID, if any."""
        return self.keys.get(make_node_urn(node))

    def sign(self, ca_key: ec.EllipticCurvePrivateKey) -> KeyList:
        """Return this list with `encoded` set, signed by the current CA's key."""
        fields = asdict(self)
        del fields["encoded"]
        body = json.dumps(fields, separators=(",", ":")).encode()
        signature = base64.b64encode(ca_key.sign(_LIST_CONTEXT + body, _ECDSA))
        return replace(self, encoded=b"%b\n%b\n" % (body, signature))

    def is_endorsed_by(self, ca_hash: bytes) -> bool:
        """Whether the CA with this hash, or one of its successors, signed the list."""
        body, _, signature = self.encoded.partition(b"\n")
        return descends_from(self.ca_chain, ca_hash) and _verify(
            self.ca_chain[-1], signature, _LIST_CONTEXT + body
        )

    def with_next_ca(
        self, old_key: ec.EllipticCurvePrivateKey, new_key: ec.EllipticCurvePublicKey
    ) -> KeyList:
        """Return this list with `new_key` as its current CA, endorsed by the previous one."""
        key = _to_text(encode_public_key(new_key))
        link = CaLink(key, _to_text(old_key.sign(_SUCCESSOR_CONTEXT + key.encode(), _ECDSA)))
        chain = (*self.ca_chain, link)[-CA_COUNT_MAX:]
        return replace(self, ca_chain=chain, rotation_count=self.rotation_count + 1)


def get_key_list(trust: TrustStore) -> KeyList | None:
    """Return the list that a trust store enforces, if any."""
    return trust.allowlist if isinstance(trust.allowlist, KeyList) else None


def descends_from(chain: Sequence[CaLink], ca_hash: bytes) -> bool:
    """Whether `chain` has the CA with this hash, and each CA from there on signed the next."""
    try:
        at = [link.ca_hash for link in chain].index(ca_hash)
    except ValueError:
        return False
    return all(
        _verify(old, new.signature, _SUCCESSOR_CONTEXT + new.key.encode())
        for old, new in zip(chain[at:], chain[at + 1 :], strict=False)
    )


def describe_certificate(der: bytes) -> tuple[str, ListedKey]:
    """Return the identity URN of a DER certificate, and the entry that would list its key.

    Raises:
        CertificateError: The certificate has no valid identity or role.
    """
    urn = read_identity(der).urn
    key = x509.load_der_x509_certificate(der).public_key()
    return urn, ListedKey(hash_public_key(key), read_role(der).value)


def make_node_urn(node: int) -> str:
    """Return the identity URN of a node ID."""
    return Identity(IdentityKind.NODE, str(node)).urn


def encode_public_key(key: CertificatePublicKeyTypes) -> bytes:
    """Encode a public key as a DER SubjectPublicKeyInfo."""
    return key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def hash_public_key(key: CertificatePublicKeyTypes) -> str:
    """Return the hexadecimal SHA-256 under which a public key is listed."""
    return hashlib.sha256(encode_public_key(key)).hexdigest()


def get_key_list_path(files: TlsFiles) -> Path:
    """Return the file in which a node keeps the list, next to its certificate."""
    return files.certificate.with_suffix(FILE_SUFFIX)


def load_key_list(files: TlsFiles) -> KeyList | None:
    """Read the list that a node has saved. Return None if it has none.

    Raises:
        CertificateError: The file is unreadable or malformed.
    """
    path = get_key_list_path(files)
    try:
        return KeyList.from_bytes(path.read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, CertificateError) as error:
        raise CertificateError(
            f"cannot load `{path}`: {error}; copy this file from another member", path=str(path)
        ) from error


def _verify(signer: CaLink, signature: str | bytes, data: bytes) -> bool:
    try:
        key = load_der_public_key(base64.b64decode(signer.key))
        if not isinstance(key, ec.EllipticCurvePublicKey):
            return False
        key.verify(base64.b64decode(signature), data, _ECDSA)
    except ValueError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def _to_text(data: bytes) -> str:
    return base64.b64encode(data).decode("ascii")
