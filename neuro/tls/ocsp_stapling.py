"""What authorities say of the certificates that are served, so that clients need not ask them.

Owns the questions to OCSP responders, their pace, and which answers are good enough to be shown: a
wrong one would make clients refuse a certificate that is good. Never a reason to serve without a
certificate. Authorities that have given OCSP up, as Let's Encrypt has, name no responder.

Source: RFC 6960; RFC 6066 section 8 (what is shown in a handshake).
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
"""One of a certificate has some 500 bytes, and a few thousand with the responder's own."""
AGAIN: Final = timedelta(minutes=10)
"""After a failure; an answer is asked for anew when half of its time has passed."""
LIFETIME: Final = timedelta(days=1)
"""Of an answer that does not say when the next one comes."""
CLOCKS_DIFFER: Final = timedelta(minutes=5)


class StapleRefused(Exception):
    """There is no answer that can be shown; the text says why."""


@dataclass(frozen=True, slots=True)
class _Known:
    response: bytes
    ends: datetime
    ask_again: datetime


class Staples:
    """The answers for all certificates of one node, by their chains."""

    def __init__(self) -> None:
        self._known: dict[bytes, _Known] = {}

    def find(self, certificate: Certificate) -> bytes:
        """The response to be shown; empty: none."""
        known = self._known.get(certificate.chain_pem)
        return known.response if known is not None and known.ends > datetime.now(UTC) else b""

    async def follow(self, certificates: Iterable[Certificate]) -> bool:
        """Asks where it is time to; whether anything is to be shown that was not, or no more."""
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
        if known is None or known.response:  # told once
            _log.warning(
                "ocsp stapling failed",
                extra={"names": list(certificate.names), "responder": url, "reason": str(error)},
            )
        # A refusal ends what was said before; silence does not.
        if known is None or known.ends <= now or isinstance(error, StapleRefused):
            return _Known(b"", now, now + AGAIN)
        return replace(known, ask_again=now + AGAIN)
    return _Known(response, ends, max(begins + (ends - begins) / 2, now + AGAIN))


def find_responder(certificate: x509.Certificate) -> str | None:
    """The URL that a certificate names for questions about it."""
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
    """What the responder says, unchecked.

    Raises:
        OSError: it is not reached, or says nothing in time.
        HTTPException: it speaks no HTTP.
        StapleRefused: it says too much.
    """
    # SHA-1 only names the issuer here, and some responders know nothing else.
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
    """From when until when clients believe this response.

    Raises:
        StapleRefused: they would not, or it says that the certificate is revoked.
        ValueError: it is no OCSP response.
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
    """Whom the authority lets sign such answers (RFC 6960 section 4.2.2.2)."""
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
