"""Certificates of an authority that belongs to this node alone: https without asking anybody.

Owns the authority's files below the data directory, made once, and the certificates that it issues.
A server's key never leaves the process: each start has its own. Whoever trusts the authority trusts
nobody but who can read its key.
"""

from __future__ import annotations

import ipaddress
import socket
from typing import TYPE_CHECKING, Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from neuro.cluster.pki import ca
from neuro.tls.pem import ServerCertificate, make_served

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

DIRECTORY_NAME: Final = "https/authority"
"""Below the data directory."""
CERTIFICATE_NAME: Final = "ca.pem"
DAYS: Final = 90
"""Renewed long before; Apple's clients refuse what is valid for more than 825."""
NAMES_MAX: Final = 1_000
"""Clients refuse a handshake of more than 100 KB; further sites need certificates of their own."""
_HOST_LENGTH_MAX: Final = 24  # a common name has room for 64 characters
_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")


def find_authority(data_dir: Path) -> Path:
    """Where the authority's certificate is, which clients have to be told to trust."""
    return data_dir / DIRECTORY_NAME / CERTIFICATE_NAME


def ensure_local_ca(data_dir: Path) -> Path:
    """Create the node's own CA unless it exists, and return the path of its certificate.

    Raises:
        CertificateError: The CA cannot be written.
    """
    authority = find_authority(data_dir)
    if not authority.exists() or not authority.stat().st_size:
        # What a start left behind that was cut, or found the disk full, serves nobody.
        authority.unlink(missing_ok=True)
        authority.with_suffix(".key").unlink(missing_ok=True)
        host = socket.gethostname()[:_HOST_LENGTH_MAX]
        ca.init_authority(authority.parent, name=f"NeuroCache on {host}:")
    return authority


def issue_local(data_dir: Path, names: Iterable[str]) -> ServerCertificate:
    """A certificate for this machine and the names; makes the authority where there is none.

    Raises:
        CertificateError: the authority can not be read or written.
    """
    authority = ensure_local_ca(data_dir)
    issuer, issuer_key = ca.read_authority(authority.parent)
    hosts = tuple(dict.fromkeys((*_LOOPBACK, *_find_machine_names(), *names)))[:NAMES_MAX]
    key = ec.generate_private_key(ec.SECP256R1())
    title = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "NeuroCache edge")])
    builder = (
        ca.start_certificate(title, issuer.subject, key.public_key(), DAYS)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(ca.make_key_usage(is_authority=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(
            x509.SubjectAlternativeName([ca.make_host(host) for host in hosts]), critical=False
        )
    )
    certificate = ca.add_authority_key_id(builder, issuer).sign(issuer_key, hashes.SHA256())
    return make_served([certificate], key, f"the local CA in {authority.parent}")


def _find_machine_names() -> list[str]:
    """Without asking a name server, which may take its time."""
    host = socket.gethostname().lower().rstrip(".")
    names = [host] if "." in host else [host, f"{host}.local"]
    return [name for name in names if name and name.isascii() and not _is_address(name)]


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
