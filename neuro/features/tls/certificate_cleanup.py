"""Deletion of expired ACME certificates and failure records of names that no site has.

A valid certificate is always kept, because its site may return and issuance is rate limited. Each
node decides by its own sites. If another node has the name, or has no sites yet, that node keeps
its copy and restores the entry; see `MirroredTable`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from typing import TYPE_CHECKING, Final

from neuro.cluster.metadata.owners import ACME_FAILURES, CERTIFICATES, get_owner
from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from neuro.cluster.system.table import SystemTable
    from neuro.config import Config

INTERVAL_S: Final = 3_600.0
RETRY_S: Final = 60.0
_log = logging.getLogger("neuro.server")


def encode_host(host: str) -> str:
    """Return a host's name in the system table. `_` replaces `*`, since no CA signs it."""
    return host.replace("*", "_")


def is_newer_certificate(name: str, one: bytes, other: bytes) -> bool:
    """Whether two values of an entry are certificates, of which `one` was issued later."""
    if get_owner(name) is not CERTIFICATES:
        return False
    from cryptography import x509  # noqa: PLC0415  (a file rarely differs from the log)

    try:
        one_s = x509.load_pem_x509_certificate(one).not_valid_before_utc.timestamp()
        other_s = x509.load_pem_x509_certificate(other).not_valid_before_utc.timestamp()
    except ValueError:
        return False
    # One that is not valid yet must not displace the certificate that was ordered to replace it.
    return other_s < one_s <= time.time()


class CertificateCleanup:
    """Finds and deletes the ACME entries for which this node has no more use."""

    def __init__(self) -> None:
        self._hosts: set[str] = set()
        self._has_changed = asyncio.Event()

    def configure(self, config: Config) -> None:
        """Keep the entries of this configuration's names, or all entries if it has no sites."""
        hosts = {encode_host(host) for site in config.sites for host in site.hosts}
        if hosts:
            hosts.update(map(encode_host, config.https.names))
        if hosts != self._hosts:
            self._hosts = hosts
            self._has_changed.set()

    def is_obsolete(self, name: str, value: bytes) -> bool:
        """Whether an entry is an expired or corrupt record of a name that no site has."""
        if not self._hosts or name.rpartition("/")[2] in self._hosts:
            return False
        owner = get_owner(name)
        try:
            if owner is CERTIFICATES:
                from cryptography import x509  # noqa: PLC0415  (most nodes have no unused names)

                leaf = x509.load_pem_x509_certificate(value)
                return leaf.not_valid_after_utc.timestamp() < time.time()
            return owner is ACME_FAILURES and int(value.split()[1]) < time.time()
        except ValueError, IndexError:
            return True

    async def run(self, table: SystemTable) -> None:
        """Delete obsolete entries every `INTERVAL_S`, and whenever the names change."""
        await table.wait_current()
        while True:
            self._has_changed.clear()
            wait_s = INTERVAL_S
            try:
                await self.delete_obsolete(table)
            except (OSError, NeuroCacheError) as error:
                _log.debug("unused certificates not deleted yet", extra={"reason": str(error)})
                wait_s = RETRY_S
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._has_changed.wait()

    async def delete_obsolete(self, table: SystemTable) -> None:
        """Delete the obsolete entries, except those that another node replaces meanwhile."""
        for owner in (CERTIFICATES, ACME_FAILURES):
            for name, value in table.items(owner.prefix).items():
                if self.is_obsolete(name, value):
                    await table.discard(name, value)
                await asyncio.sleep(0)
