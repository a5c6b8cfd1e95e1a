"""Whom a running node believes, beyond what TLS has checked already.

Owns the authority's certificates in force and the list of revoked ones, both read again while the
node runs, and the connections that were let in by them. A TLS context only ever learns: it goes on
trusting an authority that was replaced, and knows no revocation without signed lists that expire.
So every certificate passes here before it counts, and once more when the files change.

The list is a text file `revoked` beside `ca.pem`: a line for each certificate, with its serial
number in hexadecimal digits and whom it named. `neurocache ctl ca revoke` writes it; it is copied
to the nodes as `ca.pem` is.

Source: RFC 5280 sections 4.1.2.2 (a serial number is unique to its issuer), 5.3.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.pki.ca import (
    ISSUED_NAME,
    CertificateError,
    Identity,
    TlsFiles,
    append_line,
    read_identity,
)

if TYPE_CHECKING:
    from collections.abc import Callable

REVOKED_NAME: Final = "revoked"
_SWEEP_COUNT_MIN: Final = 64
_log = logging.getLogger("neuro.cluster")


class Trust:
    """The authority in force and what it took back; belongs to the event loop."""

    def __init__(self, files: TlsFiles) -> None:
        """Reads the files.

        Raises:
            CertificateError: one can not be used.
        """
        self._ca = files.ca
        self._authorities: list[x509.Certificate] = []
        self._revoked: frozenset[int] = frozenset()
        self._admitted: list[asyncio.Transport] = []
        self._sweep_count = _SWEEP_COUNT_MIN
        self.is_member: Callable[[int], bool] | None = None
        """Where the group itself signs, a node's certificate counts only while it is a member."""
        self.reload()

    def reload(self) -> None:
        """Reads the files again, and ends the connections that they let in no more.

        Raises:
            CertificateError: one can not be used; everything is as before.
        """
        try:
            authorities = x509.load_pem_x509_certificates(self._ca.read_bytes())
        except (OSError, ValueError) as error:
            raise CertificateError(
                f"cannot load `{self._ca}`: {error}", path=str(self._ca)
            ) from error
        self._revoked = read_revoked(find_revoked(self._ca))
        self._authorities = authorities
        self.judge_again()

    def judge_again(self) -> None:
        """Ends the connections whose certificates count no more."""
        self._sweep()
        for transport in self._admitted:
            try:
                self.check(_certificate_of(transport))
            except CertificateError as error:
                _log.warning(
                    "connection closed, certificate no longer trusted",
                    extra={"reason": error.message},
                )
                transport.abort()

    def check(self, der: bytes) -> None:
        """Raises CertificateError unless the certificate counts now."""
        try:
            certificate = x509.load_der_x509_certificate(der)
        except ValueError as error:
            raise CertificateError(f"cannot parse the certificate: {error}") from error
        name = certificate.subject.rfc4514_string()
        if certificate.serial_number in self._revoked:
            raise CertificateError(f"the certificate of `{name}` is revoked")
        if not any(has_signed(authority, certificate) for authority in self._authorities):
            raise CertificateError(
                f"the certificate of `{name}` was issued by a CA that is no longer trusted"
            )
        is_member = self.is_member
        if is_member is not None and (node := read_identity(der).node) and not is_member(node):
            raise CertificateError(f"node {node} is not a member")

    def admit(self, transport: asyncio.Transport) -> bytes:
        """The certificate at the other end of a TLS connection; a later `reload` may end it.

        Raises:
            CertificateError: it does not count.
        """
        der = _certificate_of(transport)
        self.check(der)
        if len(self._admitted) >= self._sweep_count:
            self._sweep()
        self._admitted.append(transport)
        return der

    def _sweep(self) -> None:
        """Forgets connections that are over."""
        self._admitted = [each for each in self._admitted if not each.is_closing()]
        self._sweep_count = max(_SWEEP_COUNT_MIN, 2 * len(self._admitted))


def find_revoked(ca: Path) -> Path:
    """Where the list is that belongs to an authority's certificate."""
    return ca.with_name(REVOKED_NAME)


def read_revoked(path: Path) -> frozenset[int]:
    """The serial numbers in a list; none where there is no list.

    Raises:
        CertificateError: it can not be read to the end.
    """
    try:
        lines = path.read_text(encoding="utf-8").splitlines()
        return frozenset(int(line.split()[0], 16) for line in lines if line.strip())
    except FileNotFoundError:
        return frozenset()
    except (OSError, ValueError) as error:
        raise CertificateError(f"cannot load `{path}`: {error}", path=str(path)) from error


def revoke(authority: Path, identity: Identity) -> list[int]:
    """Takes back every certificate that was issued to somebody; their serial numbers.

    Raises:
        CertificateError: none is known, or the list can not be written.
    """
    stem = authority / f"{identity.kind}-{identity.name}.pem"
    serials = _read_issued(authority / ISSUED_NAME, identity)
    if stem.exists():
        serials |= {read_certificate(stem).serial_number}
    if not serials:
        raise CertificateError(
            f"no certificate for {identity.kind} {identity.name} found in `{authority}`: pass the "
            "certificate file instead"
        )
    return _add(authority, identity, serials)


def revoke_file(authority: Path, certificate: Path) -> list[int]:
    """Takes back one certificate; its serial number.

    Raises:
        CertificateError: it can not be read, is not of this authority, or the list not written.
    """
    found = read_certificate(certificate)
    if not has_signed(read_certificate(authority / "ca.pem"), found):
        raise CertificateError(f"`{certificate}` was not issued by this CA", path=str(certificate))
    identity = read_identity(found.public_bytes(Encoding.DER))
    return _add(authority, identity, {found.serial_number})


def _add(authority: Path, identity: Identity, serials: set[int]) -> list[int]:
    path = authority / REVOKED_NAME
    for serial in sorted(serials - read_revoked(path)):
        append_line(path, f"{serial:x} {identity.urn}")
    return sorted(serials)


def _read_issued(path: Path, identity: Identity) -> set[int]:
    try:
        words = [line.split() for line in path.read_text(encoding="utf-8").splitlines()]
        return {int(serial, 16) for serial, urn in words if urn == identity.urn}
    except FileNotFoundError:
        return set()
    except (OSError, ValueError) as error:
        raise CertificateError(f"cannot load `{path}`: {error}", path=str(path)) from error


def read_certificate(path: Path) -> x509.Certificate:
    """The first certificate in a file.

    Raises:
        CertificateError: it can not be read, or holds none.
    """
    try:
        return x509.load_pem_x509_certificate(path.read_bytes())
    except (OSError, ValueError) as error:
        raise CertificateError(f"cannot read `{path}`: {error}", path=str(path)) from error


def _certificate_of(transport: asyncio.Transport) -> bytes:
    tls = transport.get_extra_info("ssl_object")
    found: bytes | None = tls.getpeercert(binary_form=True) if tls is not None else None
    return found or b""


def has_signed(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
    """Whether a certificate is of this authority."""
    try:
        certificate.verify_directly_issued_by(authority)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True
