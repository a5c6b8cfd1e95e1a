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
AGAIN: Final = timedelta(minutes=10)
"""Retry delay after a failure. A good response is refreshed halfway through its validity."""
LIFETIME: Final = timedelta(days=1)
"""Assumed validity of a response without `nextUpdate`."""
CLOCKS_DIFFER: Final = timedelta(minutes=5)


class StapleRefused(Exception):
    """An OCSP response cannot be stapled. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class _Known:
    response: bytes
    ends: datetime
    ask_again: datetime


class Staples:
    """Cache of OCSP responses for a node's certificates, keyed by certificate chain."""

    def __init__(self) -> None:
        self._known: dict[bytes, _Known] = {}

    def find(self, certificate: Certificate) -> bytes:
        """Return the DER OCSP response to staple, or empty bytes if there is no valid one."""
        known = self._known.get(certificate.chain_pem)
        return known.response if known is not None and known.ends > datetime.now(UTC) else b""

    async def follow(self, certificates: Iterable[Certificate]) -> bool:
        """Fetch the OCSP responses that are due, and return whether any staple changed."""
        now = datetime.now(UTC)
        before, self._known = self._known, {}
        for each in certificates:
            known = before.get(each.chain_pem)
            if known is None or known.ask_again <= now:
                known = await asyncio.to_thread(_ask, each, known, now)
            self._known[each.chain_pem] = known
        return any(
            known.response != before.get(chain, _NOTHING).response
            for chain, known in self._known.items()
        )


_NEVER: Final = datetime.max.replace(tzinfo=UTC)
_NOTHING: Final = _Known(b"", _NEVER, _NEVER)


def _ask(certificate: Certificate, known: _Known | None, now: datetime) -> _Known:
    chain = x509.load_pem_x509_certificates(certificate.chain_pem)
    url = find_responder(chain[0])
    if url is None or len(chain) < 2:
        return _NOTHING
    try:
        response = fetch(url, chain[0], chain[1])
        begins, ends = check(response, chain[0], chain[1], now)
    except (OSError, HTTPException, ValueError, StapleRefused) as error:
        if known is None or known.response:  # Log only the first failure.
            _log.warning(
                "ocsp stapling failed",
                extra={"names": list(certificate.names), "responder": url, "reason": str(error)},
            )
        # A bad response invalidates the cached one, but an unreachable responder does not.
        if known is None or known.ends <= now or isinstance(error, StapleRefused):
            return _Known(b"", now, now + AGAIN)
        return replace(known, ask_again=now + AGAIN)
    return _Known(response, ends, max(begins + (ends - begins) / 2, now + AGAIN))


def find_responder(certificate: x509.Certificate) -> str | None:
    """Return the certificate's OCSP responder URL, or None if it has no HTTP(S) one."""
    try:
        access = certificate.extensions.get_extension_for_class(x509.AuthorityInformationAccess)
    except (x509.ExtensionNotFound, ValueError):
        return None
    for item in access.value:
        place = item.access_location
        is_url = isinstance(place, x509.UniformResourceIdentifier)
        if item.access_method == AuthorityInformationAccessOID.OCSP and is_url:
            return place.value if place.value.startswith(("http://", "https://")) else None
    return None


def fetch(url: str, certificate: x509.Certificate, issuer: x509.Certificate) -> bytes:
    """Request a certificate's OCSP status from `url`, and return the unvalidated DER response.

    Raises:
        OSError: The responder is unreachable or timed out.
        HTTPException: The response is not valid HTTP.
        StapleRejected: The response is too large.
    """
    # SHA-1 only identifies the issuer here, and some responders support nothing else.
    question = ocsp.OCSPRequestBuilder().add_certificate(certificate, issuer, hashes.SHA1())  # noqa: S303
    body = question.build().public_bytes(serialization.Encoding.DER)
    fields = {"Content-Type": "application/ocsp-request"}
    request = urllib.request.Request(url, body, fields)  # noqa: S310  (http, see find_responder)
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as answer:  # noqa: S310
        response: bytes = answer.read(RESPONSE_BYTES_MAX + 1)
    if len(response) > RESPONSE_BYTES_MAX:
        raise StapleRefused(f"the OCSP response is larger than {RESPONSE_BYTES_MAX} bytes")
    return response


def check(
    response: bytes, certificate: x509.Certificate, issuer: x509.Certificate, now: datetime
) -> tuple[datetime, datetime]:
    """Validate an OCSP response, and return the start and end of its validity.

    Raises:
        StapleRejected: Clients would reject it, or the certificate is revoked.
        ValueError: The data is not an OCSP response.
    """
    said = ocsp.load_der_ocsp_response(response)
    if said.response_status != ocsp.OCSPResponseStatus.SUCCESSFUL:
        raise StapleRefused(f"the OCSP responder returned `{said.response_status.name.lower()}`")
    if said.serial_number != certificate.serial_number:
        raise StapleRefused("the OCSP response is for another certificate")
    if said.certificate_status != ocsp.OCSPCertStatus.GOOD:
        raise StapleRefused(
            f"the certificate's OCSP status is {said.certificate_status.name.lower()}"
        )
    begins = said.this_update_utc
    ends = said.next_update_utc or begins + LIFETIME
    if not begins - CLOCKS_DIFFER <= now < ends:
        raise StapleRefused(
            f"the OCSP response is only valid from {begins:%Y-%m-%d %H:%M} to "
            f"{ends:%Y-%m-%d %H:%M} UTC"
        )
    if not any(_has_signed(each, said) for each in (issuer, *_find_delegates(said, issuer))):
        raise StapleRefused("the OCSP response is not signed by the issuing CA")
    return begins, ends


def _find_delegates(said: ocsp.OCSPResponse, issuer: x509.Certificate) -> list[x509.Certificate]:
    """Return the response's delegated OCSP signers that `issuer` authorized (RFC 6960 4.2.2.2)."""
    found = []
    for each in said.certificates:
        try:
            uses = each.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
            each.verify_directly_issued_by(issuer)
        except (x509.ExtensionNotFound, ValueError, TypeError, InvalidSignature):
            continue
        if ExtendedKeyUsageOID.OCSP_SIGNING in uses:
            found.append(each)
    return found


def _has_signed(signer: x509.Certificate, said: ocsp.OCSPResponse) -> bool:
    key = signer.public_key()
    try:
        kind = said.signature_hash_algorithm
        if kind is None:
            return False
        if isinstance(key, rsa.RSAPublicKey):
            key.verify(said.signature, said.tbs_response_bytes, padding.PKCS1v15(), kind)
        elif isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(said.signature, said.tbs_response_bytes, ec.ECDSA(kind))
        else:
            return False
    except (InvalidSignature, UnsupportedAlgorithm):
        return False
    return True
