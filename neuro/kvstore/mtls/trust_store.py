"""Certificate revocation and CA rotation, checked in addition to TLS verification.

A TLS context cannot drop a replaced CA and supports revocation only through signed lists that
expire. Every peer certificate is therefore checked here when it connects, and again when the files
change.

The revocation list is the text file `revoked` next to `ca.pem`, with one hexadecimal serial number
and identity per line. An application may also install an `Allowlist`, which decides instead of the
issuer.

Source: RFC 5280 sections 4.1.2.2 (a serial number is unique to its issuer), 5.3.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from neuro.kvstore.mtls.certificates import CertificateError, TlsFiles, read_identity

if TYPE_CHECKING:
    from collections.abc import Callable

REVOKED_NAME: Final = "revoked"
_SWEEP_COUNT_MIN: Final = 64
_log = logging.getLogger("neuro.kvstore")


class Allowlist(Protocol):
    """The public keys that an application accepts, whichever CA signed their certificates."""

    def check(self, der: bytes) -> bool:
        """Return True if a DER certificate's key is listed, or False to let its issuer decide.

        Raises:
            CertificateError: The certificate must be rejected.
        """


class TrustStore:
    """The trusted CAs, the revoked certificates and the connections admitted under them."""

    def __init__(self, files: TlsFiles, is_member: Callable[[int], bool] | None = None) -> None:
        """Load the CA certificates and the revocation list.

        Raises:
            CertificateError: A file cannot be loaded.
        """
        self._ca = files.ca
        self._ca_certificates: list[x509.Certificate] = []
        self._revoked: frozenset[int] = frozenset()
        self._admitted: list[asyncio.Transport] = []
        self._sweep_count = _SWEEP_COUNT_MIN
        self.is_member = is_member
        """If set, a node certificate is trusted only while this returns True."""
        self.allowlist: Allowlist | None = None
        """The argument of the last call of `accept_keys`."""
        self.reload()

    def reload(self) -> None:
        """Reload the CAs and the revocation list, and close connections no longer trusted.

        Raises:
            CertificateError: A file cannot be loaded. Nothing is changed.
        """
        try:
            ca_certificates = x509.load_pem_x509_certificates(self._ca.read_bytes())
        except (OSError, ValueError) as error:
            raise CertificateError(
                f"cannot load `{self._ca}`: {error}", path=str(self._ca)
            ) from error
        self._revoked = read_revoked(get_revocation_path(self._ca))
        self._ca_certificates = ca_certificates
        self.recheck_connections()

    def accept_keys(self, allowlist: Allowlist) -> None:
        """Enforce a new allowlist, and close the connections that it excludes."""
        self.allowlist = allowlist
        self.recheck_connections()

    def recheck_connections(self) -> None:
        """Check all admitted connections again and close those that are no longer trusted."""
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
        """Raise `CertificateError` unless a DER certificate is currently trusted.

        For a listed key, only the identity and role are checked, so that its connections outlast a
        CA rotation. The caller must not rely on the other fields unless TLS has verified them.
        """
        try:
            certificate = x509.load_der_x509_certificate(der)
        except ValueError as error:
            raise CertificateError(f"cannot parse the certificate: {error}") from error
        name = certificate.subject.rfc4514_string()
        if certificate.serial_number in self._revoked:
            raise CertificateError(f"the certificate of `{name}` is revoked")
        is_listed = self.allowlist is not None and self.allowlist.check(der)
        if not is_listed and not any(
            has_signed(issuer, certificate) for issuer in self._ca_certificates
        ):
            raise CertificateError(
                f"the certificate of `{name}` was issued by a CA that is no longer trusted"
            )
        is_member = self.is_member
        if is_member is not None and (node := read_identity(der).node) and not is_member(node):
            raise CertificateError(f"node {node} is not a member")

    def admit(self, transport: asyncio.Transport) -> bytes:
        """Check and return a TLS connection's peer certificate, and track it for revocation.

        Raises:
            CertificateError: The certificate is not trusted.
        """
        der = _certificate_of(transport)
        self.check(der)
        if len(self._admitted) >= self._sweep_count:
            self._sweep()
        self._admitted.append(transport)
        return der

    def _sweep(self) -> None:
        """Stop tracking closed connections."""
        self._admitted = [each for each in self._admitted if not each.is_closing()]
        self._sweep_count = max(_SWEEP_COUNT_MIN, 2 * len(self._admitted))


def get_revocation_path(ca: Path) -> Path:
    """Return the path of the revocation list for a CA certificate file."""
    return ca.with_name(REVOKED_NAME)


def read_revoked(path: Path) -> frozenset[int]:
    """Return the serial numbers in a revocation list. A missing file means none.

    Raises:
        CertificateError: The file is unreadable or malformed.
    """
    try:
        lines = path.read_text(encoding="utf-8").splitlines()
        return frozenset(int(line.split()[0], 16) for line in lines if line.strip())
    except FileNotFoundError:
        return frozenset()
    except (OSError, ValueError) as error:
        raise CertificateError(f"cannot load `{path}`: {error}", path=str(path)) from error


def _certificate_of(transport: asyncio.Transport) -> bytes:
    tls = transport.get_extra_info("ssl_object")
    found: bytes | None = tls.getpeercert(binary_form=True) if tls is not None else None
    return found or b""


def has_signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    """Whether `certificate` was issued directly by `issuer`."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True
