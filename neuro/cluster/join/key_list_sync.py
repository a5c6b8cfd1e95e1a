"""Distribution of the key list to every member, and its enforcement on this one.

A member reads the list from its log. That does not reach a member that was offline during a
rotation and can no longer complete a TLS handshake. Members therefore also push the list to each
other's join endpoints, which needs neither TLS nor a leader.

A pushed list must be endorsed by the CA that the recipient trusts. It must also come from a
member that the recipient knows, unless the recipient has had no leader for `ISOLATED_S`. A copy of
the CA key is therefore of no use against a working cluster, even during a restart or an election.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from typing import TYPE_CHECKING, Any, Final

from neuro.cluster.join.join_protocol import encode_request, exchange_line
from neuro.cluster.join.join_token import JoinError, hash_ca
from neuro.cluster.pki.ca import read_key
from neuro.cluster.pki.key_list import (
    KeyList,
    ListedKey,
    get_key_list,
    get_key_list_path,
    hash_public_key,
)
from neuro.cluster.pki.revocation_list import read_certificate
from neuro.errors import UnitError
from neuro.kvstore.client_protocol.permissions import ClientRole
from neuro.kvstore.mtls.certificates import CertificateError
from neuro.kvstore.replica.interfaces import split_member_address
from neuro.kvstore.transport import DialState
from neuro.util.atomic_files import replace_file
from neuro.util.tasks import Watcher, finish_in_thread
from neuro.util.units import parse_address

if TYPE_CHECKING:
    from neuro.cluster.join.join_protocol import JoinRequest
    from neuro.kvstore.driver.raft_driver import Driver
    from neuro.kvstore.mtls.certificates import TlsFiles
    from neuro.kvstore.mtls.trust_store import TrustStore
    from neuro.kvstore.transport import MemberTransport

PUSH_OP: Final = "keys"
ACKNOWLEDGMENT: Final = b"ok\n"
POLL_S: Final = 0.25
RETRY_S: Final = 1.0
ISOLATED_S: Final = 30.0
_log = logging.getLogger("neuro.cluster")


class KeyListSync:
    """Holds a member's copy of the key list: enforces it, saves it, and pushes it to the others."""

    def __init__(
        self, files: TlsFiles, trust: TrustStore, driver: Driver[Any], transport: MemberTransport
    ) -> None:
        self._files = files
        self._trust = trust
        self._driver = driver
        self._transport = transport
        self._is_unsaved = asyncio.Event()
        self._acknowledged: dict[int, int] = {}
        self._had_leader_s = time.monotonic()
        self.has_changed = asyncio.Event()
        """Set when a list has arrived. The certificate renewal clears it."""
        self.source = ""
        """Join endpoint of the member that last pushed the list. It may be a new member."""

    @property
    def current(self) -> KeyList | None:
        """The newest list that this member has."""
        return get_key_list(self._trust)

    def install(self, key_list: KeyList) -> None:
        """Enforce a list on all ports and open connections, unless it is not newer."""
        if self.current is not None and key_list.serial <= self.current.serial:
            return
        self._trust.accept_keys(key_list)
        self._transport.channel_factory.accept_keys(key_list)
        self._is_unsaved.set()
        self.has_changed.set()
        self._driver.member_changes.notify()

    def receive(self, request: JoinRequest) -> bool:
        """Handle a pushed list, and return whether this member now has it or a newer one."""
        try:
            pushed = KeyList.from_bytes(str(request.fields.get("list")).encode(errors="replace"))
            own = self.current
            ca_hash = own.ca_hash if own else hash_ca(read_certificate(self._files.ca))
        except CertificateError:
            return False
        sender = ListedKey(hash_public_key(request.key), ClientRole.ADMIN.value)
        if own is None or pushed.serial > own.serial:
            if not self._may_push(sender) or not pushed.is_endorsed_by(ca_hash):
                return False
            self.install(pushed)
        if self.current is not None and sender in self.current.keys.values():
            with contextlib.suppress(UnitError):
                self.source = str(parse_address(str(request.fields.get("from"))))
        return True

    def _may_push(self, sender: ListedKey) -> bool:
        """Whether this member accepts a newer list from the holder of this key."""
        own = self.current
        node = self._driver.node
        if own is None or sender in map(own.find_node, node.configuration.members()):
            return True
        return not node.leader and time.monotonic() - self._had_leader_s > ISOLATED_S

    async def run_leader_watch(self) -> None:
        """Record when this member last had a leader, until canceled."""
        node = self._driver.node
        watcher = Watcher(self._driver.member_changes, POLL_S)
        while True:
            had_leader = bool(node.leader)
            await watcher.wait()
            if had_leader or node.leader:
                self._had_leader_s = time.monotonic()

    async def run_save_loop(self) -> None:
        """Save each new list for the next start. A failing disk does not delay its enforcement."""
        path = get_key_list_path(self._files)

        def save() -> None:
            if self.current is not None:
                replace_file(path, self.current.encoded)

        while True:
            await self._is_unsaved.wait()
            self._is_unsaved.clear()
            try:
                await finish_in_thread(save)
            except OSError as error:
                _log.warning("saving accepted keys failed", extra={"reason": str(error)})
                await asyncio.sleep(10 * RETRY_S)
                self._is_unsaved.set()

    async def run_push_loop(self) -> None:
        """Push the list to each member that lacks it or cannot be connected to, until canceled."""
        pushes: dict[int, asyncio.Task[None]] = {}
        watcher = Watcher(self._driver.member_changes, POLL_S)
        async with asyncio.TaskGroup() as group:
            while True:
                await watcher.wait(is_busy=bool(pushes))
                node = self._driver.node
                key_list = self.current
                pushes = {peer: task for peer, task in pushes.items() if not task.done()}
                if key_list is None or node.is_removed:
                    continue
                links = self._transport.peers()
                failing = {link.node for link in links if link.state is DialState.WAITING}
                for peer in {*node.configuration.members()} - {node.id, *pushes}:
                    if peer in failing or self._acknowledged.get(peer) != key_list.serial:
                        pushes[peer] = group.create_task(self._push(peer, key_list))

    async def _push(self, peer: int, key_list: KeyList) -> None:
        own = self._find_endpoint(self._driver.node.id)
        endpoint = self._find_endpoint(peer)
        fields = {"op": PUSH_OP, "list": key_list.encoded.decode(), "from": own}
        with contextlib.suppress(JoinError, CertificateError, UnitError):
            request = encode_request(fields, read_key(self._files.key), None)
            line, _ = await exchange_line(parse_address(endpoint), request)
            if line == ACKNOWLEDGMENT and self._acknowledged.get(peer) != key_list.serial:
                self._acknowledged[peer] = key_list.serial
                return
        await asyncio.sleep(RETRY_S)

    def _find_endpoint(self, node: int) -> str:
        return split_member_address(self._driver.address_of(node))[1]
