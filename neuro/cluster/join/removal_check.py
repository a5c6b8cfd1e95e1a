"""How a member without a leader finds out that the cluster no longer accepts it.

Raft tells a removed member in reply to its pre-vote. With a managed CA, its key is no longer
accepted on the Raft port, so it asks at the join endpoints instead.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING, Any, Final

from neuro.cluster.join.join_protocol import ForeignCluster, encode_request, send_request
from neuro.cluster.join.join_token import JoinError, hash_ca
from neuro.cluster.pki.ca import read_key
from neuro.cluster.pki.key_list import get_key_list
from neuro.cluster.pki.revocation_list import read_certificate
from neuro.errors import UnitError
from neuro.kvstore.mtls.certificates import CertificateError
from neuro.kvstore.replica.interfaces import split_member_address
from neuro.raft.messages import PreVoteReply
from neuro.util.deadlines import scale_deadline
from neuro.util.tasks import Watcher
from neuro.util.units import parse_address

if TYPE_CHECKING:
    from neuro.kvstore.driver.raft_driver import Driver
    from neuro.kvstore.mtls.certificates import TlsFiles
    from neuro.kvstore.mtls.trust_store import TrustStore

POLL_S: Final = 0.5
TIMEOUT_S: Final = scale_deadline(3.0)
_FIX: Final = (
    "if the cluster was re-created or restored, stop this node, delete its configuration and data, "
    "and join again with a new token"
)
_log = logging.getLogger("neuro.cluster")


class RemovalCheck:
    """Asks the other members whether this one was removed, while it has no leader."""

    def __init__(self, files: TlsFiles, trust: TrustStore, driver: Driver[Any]) -> None:
        self._files = files
        self._trust = trust
        self._driver = driver
        self._foreign: set[int] = set()

    async def run(self) -> None:
        """Check periodically, until this member is removed or the task is canceled."""
        node = self._driver.node
        watcher = Watcher(self._driver.member_changes, POLL_S)
        while not node.is_removed:
            if not node.leader:
                known = {*(node.configuration.members() or self._driver.seeds)}
                others = known - {node.id}
                await asyncio.gather(*map(self._check_at, others))
            await watcher.wait(is_busy=not node.leader)

    async def _check_at(self, peer: int) -> None:
        driver = self._driver
        node = self._driver.node
        key_list = get_key_list(self._trust)
        endpoint = split_member_address(driver.address_of(peer))[1]
        with contextlib.suppress(JoinError, CertificateError, UnitError, TimeoutError):
            ca_hash = key_list.ca_hash if key_list else hash_ca(read_certificate(self._files.ca))
            fields = {"op": "removed", "node": node.id}
            request = encode_request(fields, read_key(self._files.key), None)
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    response = await send_request(parse_address(endpoint), request, ca_hash)
            except ForeignCluster as error:
                # The response is not authentic, so it is only logged. A member that has missed a
                # rotation of this cluster signs with a CA that is in the list.
                former = [link.ca_hash for link in key_list.ca_chain] if key_list else []
                if peer not in self._foreign and error.ca_hash not in former:
                    self._foreign.add(peer)
                    details = {"peer": peer, "address": endpoint, "fix": _FIX}
                    _log.error("peer belongs to another cluster", extra=details)
                return
            if response.fields["removed"] and not driver.is_over:
                notice = PreVoteReply(peer, node.id, node.term, granted=False, removed=True)
                driver.router.step(notice, driver.now_ms)
                driver.wake()
