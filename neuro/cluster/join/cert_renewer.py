"""Automatic renewal of a member's certificate: when 1/3 of its validity remains, or for a new CA.

The private key does not change. Renewal needs no quorum: any member can sign, including this
one. A cluster can therefore recover after all its hosts were off until their certificates expired.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import logging
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.join.join_protocol import NoResponse, encode_request, send_request
from neuro.cluster.join.join_token import JoinError, hash_ca
from neuro.cluster.pki.ca import read_key
from neuro.cluster.pki.cert_renewal import replace_certificates
from neuro.cluster.pki.revocation_list import read_certificate
from neuro.kvstore.mtls.certificates import CertificateError
from neuro.kvstore.replica.interfaces import split_member_address
from neuro.util.units import parse_address

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from neuro.cluster.join.join_protocol import JoinResponse
    from neuro.cluster.join.key_list_sync import KeyListSync
    from neuro.kvstore.driver.raft_driver import Driver
    from neuro.kvstore.mtls.certificates import TlsFiles

POLL_S: Final = 5.0
"""Seconds between checks. Short, to react to a resume or clock change; a check reads two files."""
RETRY_S_MAX: Final = 600.0
ROTATION_RETRY_S: Final = 1.0
"""A member cannot open new connections until it has followed a rotation, so there is no backoff."""
_log = logging.getLogger("neuro.cluster")


def is_due(certificate: x509.Certificate, now: datetime) -> bool:
    """Whether a certificate is in the last 1/3 of its validity, expired, or not yet valid.

    If it is not yet valid, a clock is wrong, and the renewal response reveals by how much.
    """
    begin, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return not begin <= now < end - (end - begin) / 3


class CertificateRenewer:
    """Keeps a member's certificate valid, signed by the current CA, and its key listed."""

    def __init__(
        self, files: TlsFiles, driver: Driver[Any], keys: KeyListSync, reload: Callable[[], None]
    ) -> None:
        """`reload` loads the replaced files into all TLS contexts."""
        self._files = files
        self._driver = driver
        self._keys = keys
        self._reload = reload

    async def run(self) -> None:
        """Renew whenever it is due, until canceled."""
        pause_s = POLL_S
        while True:
            self._keys.has_changed.clear()
            try:
                await self._follow_rotation()
                if is_due(read_certificate(self._files.certificate), datetime.now(UTC)):
                    await self._try_members(lambda endpoint: renew_at(endpoint, self._files))
                    self._reload()
                await self._register_if_unlisted()
                pause_s = POLL_S
            except (JoinError, CertificateError) as error:
                details = {"reason": error.message, "fix": getattr(error, "hint", "")}
                _log.warning("member certificate renewal failed", extra=details)
                pause_s = min(2 * pause_s, RETRY_S_MAX)
            wait_s = ROTATION_RETRY_S if self._find_new_ca() else pause_s
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._keys.has_changed.wait()

    def _find_new_ca(self) -> bytes | None:
        """Return the hash of the cluster's CA if it differs from the one in `ca.pem`."""
        key_list = self._keys.current
        with contextlib.suppress(CertificateError):
            if key_list and key_list.ca_hash != hash_ca(read_certificate(self._files.ca)):
                return key_list.ca_hash
        return None

    async def _follow_rotation(self) -> None:
        ca_hash = self._find_new_ca()
        if ca_hash is None:
            return
        # This member's own endpoint is first, because another member may be down and time out.
        first = (self._find_endpoint(self._driver.node.id), self._keys.source)
        await self._try_members(lambda endpoint: renew_at(endpoint, self._files, ca_hash), first)
        self._reload()

    async def _register_if_unlisted(self) -> None:
        """List the key of a member that was added manually, or before the cluster had a list."""
        key_list = self._keys.current
        node = self._driver.node
        if key_list is None or key_list.find_node(node.id) or node.is_removed:
            return
        first = (self._find_endpoint(node.id), self._keys.source)
        # After a failure, the next attempt is in `POLL_S`.
        with contextlib.suppress(JoinError):
            await self._try_members(
                lambda endpoint: _send(endpoint, "register", self._files, key_list.ca_hash), first
            )

    async def _try_members(
        self, attempt: Callable[[str], Awaitable[object]], first: tuple[str, ...] = ()
    ) -> None:
        """Try the endpoints in `first`, then those of the members, until one succeeds.

        This member comes last and only if none responded, as it cannot detect its own wrong clock.
        """
        own = self._driver.node.id
        configuration = self._driver.node.configuration
        others = sorted({*(configuration.members() or self._driver.seeds)} - {own})
        failure: JoinError = NoResponse("no member is known")
        last = self._find_endpoint(own)
        endpoints = (*first, *map(self._find_endpoint, others), last)
        for endpoint in dict.fromkeys(endpoints):
            is_rejected = not isinstance(failure, NoResponse)
            if not endpoint or (endpoint == last and is_rejected):
                continue
            try:
                await attempt(endpoint)
            except JoinError as error:
                if not is_rejected:
                    failure = error
            else:
                return
        raise failure

    def _find_endpoint(self, node: int) -> str:
        return split_member_address(self._driver.address_of(node))[1]


async def renew_at(endpoint: str, files: TlsFiles, new_ca_hash: bytes | None = None) -> None:
    """Renew the certificate at the join endpoint `endpoint`, and replace the files.

    Args:
        new_ca_hash: The CA that must sign, if it is not the one in `files`.

    Raises:
        JoinError: The member did not sign, or its clock differs too much from this host's.
        CertificateError: A file cannot be read or written.
    """
    old_ca = read_certificate(files.ca)
    response = await _send(endpoint, "renew", files, new_ca_hash or hash_ca(old_ca))
    if new_ca_hash is None:  # After a rotation, any certificate is better than the old one.
        response.check_clock()
    new = x509.load_pem_x509_certificate(response.fields["certificate"].encode())
    is_rotated = hash_ca(response.ca_certificate) != hash_ca(old_ca)
    is_extended = response.ca_certificate.not_valid_after_utc > old_ca.not_valid_after_utc
    # The file that makes a renewal due is written last, so a crash in between repeats it.
    if not is_rotated and is_extended:
        further = x509.load_pem_x509_certificates(files.ca.read_bytes())[1:]
        replace_certificates(files.ca, response.ca_certificate, *further)
    replace_certificates(files.certificate, new)
    if is_rotated:
        replace_certificates(files.ca, response.ca_certificate)
    until = f"{new.not_valid_after_utc:%Y-%m-%d}"
    _log.info("member certificate renewed", extra={"by": endpoint, "expires_at": until})


async def _send(endpoint: str, op: str, files: TlsFiles, ca_hash: bytes) -> JoinResponse:
    own = base64.b64encode(read_certificate(files.certificate).public_bytes(Encoding.DER))
    request = encode_request({"op": op, "certificate": own.decode()}, read_key(files.key), None)
    return await send_request(parse_address(endpoint), request, ca_hash)
