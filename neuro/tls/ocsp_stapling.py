"""OCSP stapling: fetches, validates and caches OCSP responses for the served certificates.

Only validated responses are stapled, because a bad one makes clients reject a good certificate. A
failure never stops a certificate from being served. Certificates of CAs that have dropped OCSP,
such as Let's Encrypt, name no responder and are skipped.

Source: RFC 6960; RFC 6066 section 8 (status request extension).
"""

from __future__ import annotations

import asyncio
import logging
import urllib.request
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from http.client import HTTPException
from typing import TYPE_CHECKING, Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.x509 import ocsp
from cryptography.x509.oid import AuthorityInformationAccessOID, ExtendedKeyUsageOID

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.engine.settings import Certificate

_log = logging.getLogger("neuro.server")

TIMEOUT_S: Final = 10.0
RESPONSE_BYTES_MAX: Final = 65_536
"""Size limit of a response. About 500 bytes is usual, or a few KB with the responder's certificate.
"""
RETRY_INTERVAL: Final = timedelta(minutes=10)
"""Retry delay after a failure. A good response is refreshed halfway through its validity."""
LIFETIME: Final = timedelta(days=1)
"""Assumed validity of a response without `nextUpdate`."""
CLOCK_SKEW: Final = timedelta(minutes=5)


class StapleRejected(Exception):
    """An OCSP response cannot be stapled. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class _CachedStaple:
    response: bytes
    ends: datetime
    refresh_at: datetime


class StapleCache:
    """Cache of OCSP responses for a node's certificates, keyed by certificate chain."""

    def __init__(self) -> None:
        self._known: dict[bytes, _CachedStaple] = {}

    def find(self, certificate: Certificate) -> bytes:
        """Return the DER OCSP response to staple, or empty bytes if there is no valid one."""
        known = self._known.get(certificate.chain_pem)
        return known.response if known is not None and known.ends > datetime.now(UTC) else b""

    async def refresh(self, certificates: Iterable[Certificate]) -> bool:
        """Fetch the OCSP responses that are due, and return whether any staple changed."""
        now = datetime.now(UTC)
        before, self._known = self._known, {}
        for each in certificates:
            known = before.get(each.chain_pem)
            if known is None or known.refresh_at <= now:
                known = await asyncio.to_thread(_refresh_staple, each, known, now)
            self._known[each.chain_pem] = known
        return any(
            known.response != before.get(chain, _NOTHING).response
            for chain, known in self._known.items()
        )


_NEVER: Final = datetime.max.replace(tzinfo=UTC)
_NOTHING: Final = _CachedStaple(b"", _NEVER, _NEVER)


def _refresh_staple(
    certificate: Certificate, known: _CachedStaple | None, now: datetime
) -> _CachedStaple:
    chain = x509.load_pem_x509_certificates(certificate.chain_pem)
    url = find_responder(chain[0])
    if url is None or len(chain) < 2:
        return _NOTHING
    try:
        response = fetch(url, chain[0], chain[1])
        begins, ends = check(response, chain[0], chain[1], now)
    except (OSError, HTTPException, ValueError, StapleRejected) as error:
        if known is None or known.response:  # Log only the first failure.
            _log.warning(
                "ocsp stapling failed",
                extra={"names": list(certificate.names), "responder": url, "reason": str(error)},
            )
        # A bad response invalidates the cached one, but an unreachable responder does not.
        if known is None or known.ends <= now or isinstance(error, StapleRejected):
            return _CachedStaple(b"", now, now + RETRY_INTERVAL)
        return replace(known, refresh_at=now + RETRY_INTERVAL)
    return _CachedStaple(response, ends, max(begins + (ends - begins) / 2, now + RETRY_INTERVAL))


def find_responder(certificate: x509.Certificate) -> str | None:
    """Return the certificate's OCSP responder URL, or None if it has no HTTP(S) one."""
    try:
        access = certificate.extensions.get_extension_for_class(x509.AuthorityInformationAccess)
    except (x509.ExtensionNotFound, ValueError):
        return None
    for item in access.value:
        location = item.access_location
        is_url = isinstance(location, x509.UniformResourceIdentifier)
        if item.access_method == AuthorityInformationAccessOID.OCSP and is_url:
            return location.value if location.value.startswith(("http://", "https://")) else None
    return None


def fetch(url: str, certificate: x509.Certificate, issuer: x509.Certificate) -> bytes:
    """Request a certificate's OCSP status from `url`, and return the unvalidated DER response.

    Raises:
        OSError: The responder is unreachable or timed out.
        HTTPException: The response is not valid HTTP.
        StapleRejected: The response is too large.
    """
    # SHA-1 only identifies the issuer here, and some responders support nothing else.
    builder = ocsp.OCSPRequestBuilder().add_certificate(certificate, issuer, hashes.SHA1())  # noqa: S303
    body = builder.build().public_bytes(serialization.Encoding.DER)
    headers = {"Content-Type": "application/ocsp-request"}
    request = urllib.request.Request(url, body, headers)  # noqa: S310  (http, see find_responder)
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as http_response:  # noqa: S310
        response: bytes = http_response.read(RESPONSE_BYTES_MAX + 1)
    if len(response) > RESPONSE_BYTES_MAX:
        raise StapleRejected(f"the OCSP response is larger than {RESPONSE_BYTES_MAX} bytes")
    return response


def check(
    response: bytes, certificate: x509.Certificate, issuer: x509.Certificate, now: datetime
) -> tuple[datetime, datetime]:
    """Validate an OCSP response, and return the start and end of its validity.

    Raises:
        StapleRejected: Clients would reject it, or the certificate is revoked.
        ValueError: The data is not an OCSP response.
    """
    parsed = ocsp.load_der_ocsp_response(response)
    if parsed.response_status != ocsp.OCSPResponseStatus.SUCCESSFUL:
        raise StapleRejected(f"the OCSP responder returned `{parsed.response_status.name.lower()}`")
    if parsed.serial_number != certificate.serial_number:
        raise StapleRejected("the OCSP response is for another certificate")
    if parsed.certificate_status != ocsp.OCSPCertStatus.GOOD:
        raise StapleRejected(
            f"the certificate's OCSP status is {parsed.certificate_status.name.lower()}"
        )
    begins = parsed.this_update_utc
    ends = parsed.next_update_utc or begins + LIFETIME
    if not begins - CLOCK_SKEW <= now < ends:
        raise StapleRejected(
            f"the OCSP response is only valid from {begins:%Y-%m-%d %H:%M} to "
            f"{ends:%Y-%m-%d %H:%M} UTC"
        )
    if not any(_has_signed(each, parsed) for each in (issuer, *_find_delegates(parsed, issuer))):
        raise StapleRejected("the OCSP response is not signed by the issuing CA")
    return begins, ends


def _find_delegates(parsed: ocsp.OCSPResponse, issuer: x509.Certificate) -> list[x509.Certificate]:
    """Return the response's delegated OCSP signers that `issuer` authorized (RFC 6960 4.2.2.2)."""
    found = []
    for each in parsed.certificates:
        try:
            uses = each.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
            each.verify_directly_issued_by(issuer)
        except (x509.ExtensionNotFound, ValueError, TypeError, InvalidSignature):
            continue
        if ExtendedKeyUsageOID.OCSP_SIGNING in uses:
            found.append(each)
    return found


def _has_signed(signer: x509.Certificate, parsed: ocsp.OCSPResponse) -> bool:
    key = signer.public_key()
    try:
        kind = parsed.signature_hash_algorithm
        if kind is None:
            return False
        if isinstance(key, rsa.RSAPublicKey):
            key.verify(parsed.signature, parsed.tbs_response_bytes, padding.PKCS1v15(), kind)
        elif isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(parsed.signature, parsed.tbs_response_bytes, ec.ECDSA(kind))
        else:
            return False
    except (InvalidSignature, UnsupportedAlgorithm):
        return False
    return True
