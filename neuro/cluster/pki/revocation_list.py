"""Revocation of certificates from a CA that the operator manages.

`neurocache ctl ca revoke` appends to the revocation list, and the operator copies it to the nodes
like `ca.pem`. `neuro.kvstore.mtls.trust_store` defines its format and enforces it.
"""

from __future__ import annotations

from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.pki.ca import ISSUED_NAME, append_line
from neuro.kvstore.mtls.certificates import CertificateError, Identity, read_identity
from neuro.kvstore.mtls.trust_store import REVOKED_NAME, has_signed, read_revoked
from neuro.util import file_status


def revoke(ca_dir: Path, identity: Identity) -> list[int]:
    """Revoke all certificates issued to a node or client, and return their serial numbers.

    Raises:
        CertificateError: No such certificate is known, or the list cannot be written.
    """
    stem = ca_dir / f"{identity.kind}-{identity.name}.pem"
    serials = _read_issued(ca_dir / ISSUED_NAME, identity)
    if file_status.exists(stem):
        serials |= {read_certificate(stem).serial_number}
    if not serials:
        raise CertificateError(
            f"no certificate for {identity.kind} {identity.name} found in `{ca_dir}`: pass the "
            "certificate file instead"
        )
    return _add(ca_dir, identity, serials)


def revoke_file(ca_dir: Path, certificate: Path) -> list[int]:
    """Revoke the certificate in a file, and return its serial number in a list.

    Raises:
        CertificateError: It is unreadable or from another CA, or the list cannot be written.
    """
    found = read_certificate(certificate)
    if not has_signed(read_certificate(ca_dir / "ca.pem"), found):
        raise CertificateError(f"`{certificate}` was not issued by this CA", path=str(certificate))
    identity = read_identity(found.public_bytes(Encoding.DER))
    return _add(ca_dir, identity, {found.serial_number})


def _add(ca_dir: Path, identity: Identity, serials: set[int]) -> list[int]:
    path = ca_dir / REVOKED_NAME
    for serial in sorted(serials - read_revoked(path)):
        append_line(path, f"{serial:x} {identity.urn}")
    return sorted(serials)


def _read_issued(path: Path, identity: Identity) -> set[int]:
    try:
        rows = [line.split() for line in path.read_text(encoding="utf-8").splitlines()]
        return {int(serial, 16) for serial, urn in rows if urn == identity.urn}
    except FileNotFoundError:
        return set()
    except (OSError, ValueError) as error:
        raise CertificateError(f"cannot load `{path}`: {error}", path=str(path)) from error


def read_certificate(path: Path) -> x509.Certificate:
    """Load the first certificate in a PEM file.

    Raises:
        CertificateError: The file is unreadable or contains no certificate.
    """
    try:
        return x509.load_pem_x509_certificate(path.read_bytes())
    except (OSError, ValueError) as error:
        raise CertificateError(f"cannot read `{path}`: {error}", path=str(path)) from error
