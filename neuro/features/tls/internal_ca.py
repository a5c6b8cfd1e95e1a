"""Node-local certificate authority, for HTTPS without an external CA.

The CA is created in the data directory, and its certificate is renewed in the last 90 days before
it expires. The key and the name stay the same, so clients can verify the node with either
certificate. Server keys stay in memory, and each start generates a new one. Trusting the CA means
trusting only those who can read its key.
"""

from __future__ import annotations

import ipaddress
import logging
import socket
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from neuro.cluster.pki import ca
from neuro.config.sections.https import LOCAL_CA_FILE
from neuro.features.tls.pem import ServerCertificate, make_server_certificate
from neuro.kvstore.mtls.certificates import CertificateError
from neuro.util import file_status
from neuro.util.atomic_files import replace_file
from neuro.util.stored_format import set_aside

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

_log = logging.getLogger("neuro.server")

DAYS: Final = 90
"""Validity of a server certificate, which is renewed well before. Apple clients reject more than
825 days.
"""
NAMES_MAX: Final = 1_000
"""Names per certificate. Clients reject handshakes over 100 KB, so further sites need their own
certificates.
"""
_HOST_LENGTH_MAX: Final = 24  # A common name is limited to 64 characters.
_RETIRED_INFIX: Final = "-until-"
_EXPIRY_FORMAT: Final = "%Y%m%dT%H%M%SZ"
_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")


def get_local_ca_path(data_dir: Path) -> Path:
    """Return the path of the local CA's certificate, which clients must trust."""
    return data_dir / LOCAL_CA_FILE


def ensure_local_ca(data_dir: Path) -> Path:
    """Create the node's own CA unless it exists, and return the path of its certificate.

    Raises:
        CertificateError: The CA cannot be written.
    """
    ca_file = get_local_ca_path(data_dir)
    if not file_status.exists(ca_file) or not ca_file.stat().st_size:
        # A start was interrupted or ran out of disk space, or the certificate has been lost.
        ca_file.unlink(missing_ok=True)
        if file_status.exists(key_file := ca_file.with_suffix(".key")):
            set_aside(key_file, "the certificate of this CA key is missing or empty")
        host = socket.gethostname()[:_HOST_LENGTH_MAX]
        ca.init_ca(ca_file.parent, name=f"NeuroCache on {host}:")
    return ca_file


def issue_local(data_dir: Path, names: Iterable[str]) -> ServerCertificate:
    """Issue a server certificate for this host and `names`, creating the local CA if needed.

    Raises:
        CertificateError: The CA cannot be read or written.
    """
    ca_file = ensure_local_ca(data_dir)
    issuer, issuer_key = _read_ca(ca_file.parent)
    # Clients reject a certificate from the day on which its CA expires.
    if issuer.not_valid_after_utc < datetime.now(UTC) + timedelta(days=DAYS):
        issuer = _renew_ca(ca_file, issuer, issuer_key)
    hosts = tuple(dict.fromkeys((*_LOOPBACK, *_get_host_names(), *names)))[:NAMES_MAX]
    key = ec.generate_private_key(ec.SECP256R1())
    title = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "NeuroCache edge")])
    builder = (
        ca.start_certificate(title, issuer.subject, key.public_key(), DAYS)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(ca.make_key_usage(is_ca=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(
            x509.SubjectAlternativeName([ca.make_host(host) for host in hosts]), critical=False
        )
    )
    certificate = ca.add_authority_key_id(builder, issuer).sign(issuer_key, hashes.SHA256())
    return make_server_certificate([certificate], key, f"the local CA in {ca_file.parent}")


def find_replaced_ca(data_dir: Path) -> Path | None:
    """Return the CA's previous certificate while it is valid, so that clients may rely on it."""
    directory = get_local_ca_path(data_dir).parent
    prefix, now = directory.name + _RETIRED_INFIX, f"{datetime.now(UTC):{_EXPIRY_FORMAT}}"
    replaced = directory.parent.glob(f"{prefix}*")
    return next((each for each in replaced if each.name.removeprefix(prefix) > now), None)


def _read_ca(directory: Path) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    try:
        return ca.read_ca(directory)
    except CertificateError as error:
        fix = f"restore its files, or delete `{directory}` to get a new CA"
        raise CertificateError(f"{error.message}; {fix}", path=str(directory)) from error


def _renew_ca(
    ca_file: Path, old: x509.Certificate, key: ec.EllipticCurvePrivateKey
) -> x509.Certificate:
    """Replace the CA's certificate with one that expires later, and keep a copy of the old one."""
    successor = x509.CertificateBuilder(
        issuer_name=old.subject,
        subject_name=old.subject,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=old.not_valid_before_utc,  # This host's clock may be far ahead.
        not_valid_after=datetime.now(UTC) + timedelta(days=ca.CA_DAYS),
        extensions=list(old.extensions),
    ).sign(key, hashes.SHA256())
    directory = ca_file.parent
    expiry = f"{old.not_valid_after_utc:{_EXPIRY_FORMAT}}"
    kept = directory.with_name(f"{directory.name}{_RETIRED_INFIX}{expiry}.pem")
    try:
        replace_file(kept, old.public_bytes(Encoding.PEM), mode=0o644)
        replace_file(ca_file, successor.public_bytes(Encoding.PEM), mode=0o644)
    except OSError as error:
        raise CertificateError(
            f"cannot renew the expiring CA in `{directory}`: {error.strerror}",
            path=str(directory),
        ) from error
    fix = f"install the new `{ca_file}` on your clients before their copy expires"
    _log.warning("built-in CA renewed", extra={"old_ca": str(kept), "fix": fix})
    return successor


def _get_host_names() -> list[str]:
    """Return this host's names, without a DNS lookup, which could be slow."""
    host = socket.gethostname().lower().rstrip(".")
    names = [host] if "." in host else [host, f"{host}.local"]
    return [name for name in names if name and name.isascii() and not _is_address(name)]


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
