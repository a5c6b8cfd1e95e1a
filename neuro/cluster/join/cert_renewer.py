"""Automatic renewal of a member's certificate when 1/3 of its validity remains.

The private key does not change, and a file watcher reloads the new certificate. Renewal needs no
quorum: any data member can sign, including this one. A cluster can therefore recover after all its
hosts were off until their certificates expired.
"""

from __future__ import annotations

import asyncio
import base64
import logging
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.join.join_protocol import NoResponse, encode_request, send_request
from neuro.cluster.join.join_token import JoinError, hash_ca
from neuro.cluster.pki.ca import CertificateError, read_key
from neuro.cluster.pki.cert_renewal import replace_certificates
from neuro.cluster.pki.revocation_and_rotation import read_certificate
from neuro.cluster.replica_interfaces import split_member_address
from neuro.units import parse_address

if TYPE_CHECKING:
    from neuro.cluster.member.raft_driver import Driver
    from neuro.cluster.pki.ca import TlsFiles

POLL_S: Final = 5.0
"""Seconds between checks. Short, to react to a resume or clock change; a check reads one file."""
RETRY_S_MAX: Final = 600.0
_log = logging.getLogger("neuro.cluster")


def is_due(certificate: x509.Certificate, now: datetime) -> bool:
    """Whether a certificate is in the last 1/3 of its validity, expired, or not yet valid.

    If it is not yet valid, a clock is wrong, and the renewal response reveals by how much.
    """
    begin, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return not begin <= now < end - (end - begin) / 3


async def run_renewal_loop(files: TlsFiles, driver: Driver[Any]) -> None:
    """Renew this member's certificate whenever it is due, until canceled."""
    pause_s = POLL_S
    while True:
        try:
            if is_due(read_certificate(files.certificate), datetime.now(UTC)):
                await _renew_from_members(files, driver)
            pause_s = POLL_S
        except (JoinError, CertificateError) as error:
            details = {"reason": error.message, "fix": getattr(error, "hint", "")}
            _log.warning("member certificate renewal failed", extra=details)
            pause_s = min(2 * pause_s, RETRY_S_MAX)
        await asyncio.sleep(pause_s)


async def _renew_from_members(files: TlsFiles, driver: Driver[Any]) -> None:
    """Request renewal from each member. Self-sign last, as that cannot detect a wrong clock."""
    own, configuration = driver.node.id, driver.node.configuration
    others = {*(configuration.members() or driver.seeds)} - {own, *configuration.witnesses}
    failure: JoinError = NoResponse("no member is known")
    for node in (*sorted(others), own):
        endpoint = split_member_address(driver.address_of(node))[1]
        is_rejected = not isinstance(failure, NoResponse)
        if not endpoint or (node == own and (is_rejected or own in configuration.witnesses)):
            continue
        try:
            return await renew_at(endpoint, files)
        except JoinError as error:
            failure = failure if is_rejected else error
    raise failure


async def renew_at(endpoint: str, files: TlsFiles) -> None:
    """Renew the certificate at the join endpoint `endpoint`, and replace the files.

    Raises:
        JoinError: The member did not sign, or its clock differs too much from this host's.
        CertificateError: A file cannot be read or written.
    """
    ca_certificate = read_certificate(files.ca)
    old = base64.b64encode(read_certificate(files.certificate).public_bytes(Encoding.DER))
    request = encode_request(
        {"op": "renew", "certificate": old.decode()}, read_key(files.key), None
    )
    response = await send_request(parse_address(endpoint), request, hash_ca(ca_certificate))
    response.check_clock()
    if response.ca_certificate.not_valid_after_utc > ca_certificate.not_valid_after_utc:
        further = x509.load_pem_x509_certificates(files.ca.read_bytes())[1:]
        replace_certificates(files.ca, response.ca_certificate, *further)
    new = x509.load_pem_x509_certificate(response.fields["certificate"].encode())
    replace_certificates(files.certificate, new)
    until = f"{new.not_valid_after_utc:%Y-%m-%d}"
    _log.info("member certificate renewed", extra={"by": endpoint, "expires_at": until})
