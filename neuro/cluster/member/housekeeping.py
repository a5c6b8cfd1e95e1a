"""What a member does once in a while: looks at its disk, announces alarms and where its clients
reach it, has states compared, and hands leadership to who is better off.

Owns the free room as last seen, and when the next comparison is due. Never changes what clients
see but through the log, and never blocks: the disk is asked on a thread.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from neuro.cluster.member.membership_changes import find_level_peers
from neuro.cluster.member.status_reporter import Reporter
from neuro.cluster.replica import (
    Alarm,
    AlarmKind,
    OutcomeUnknown,
    StateCorrupt,
    split_member_address,
)
from neuro.cluster.system_state import (
    encode_alarm,
    encode_client_address,
    encode_hash,
    encode_hash_request,
)
from neuro.config.value_types import CLIENT_PORT_BASE
from neuro.errors import UnitError
from neuro.raft import InvalidTransfer, RaftError, Role
from neuro.units import format_address, parse_address

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cluster.member.host import MemberHost
    from neuro.cluster.system_state import HashCheck
    from neuro.raft import NodeId

RECLAIM_PAUSE_MS = 10_000
"""Between two snapshots for the sake of room."""
COMPARE_PAUSE_MS = 2_000
"""At least so long between two comparisons: the next one does not wait for who is still silent."""


class Housekeeper:
    """The rounds of one member; belongs to its event loop."""

    def __init__(
        self, driver: MemberHost, reclaim: Callable[[], None], mend_snapshot: Callable[[], None]
    ) -> None:
        """Begins nothing yet; `reclaim` is to shorten the log as far as it goes."""
        self._driver = driver
        self._reclaim = reclaim
        self._mend_snapshot = mend_snapshot
        self._reclaimed_ms = driver.now_ms - RECLAIM_PAUSE_MS
        self._task: asyncio.Task[None] | None = None
        self._has_little = False
        self._pause_ms = min(COMPARE_PAUSE_MS, driver.settings.compare_ms)
        self._compared_ms = driver.now_ms - self._pause_ms
        self._compared_index = 0
        self._told_index = 0
        self._reporter = Reporter(driver)
        self.free_bytes = driver.storage.disk.free_bytes()

    def start(self) -> None:
        """Begins."""
        self._task = self._driver.loop.create_task(self._run())

    async def close(self) -> None:
        """Ends."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    @property
    def lacks_space(self) -> bool:
        """True while this member's disk is short of room."""
        writer = self._driver.writer
        return self._has_little or writer.is_short or writer.is_full

    async def _run(self) -> None:
        driver = self._driver
        while not driver.is_over:
            self._reporter.look()
            try:
                self.free_bytes = await asyncio.to_thread(driver.storage.disk.free_bytes)
            except OSError as error:
                driver.fail(error)
                return
            reserve = driver.settings.space_reserve_bytes
            # Twice the reserve to clear, so that it does not flicker.
            limit = 2 * reserve if self._has_little else reserve
            self._has_little = self.free_bytes < limit
            self._announce(AlarmKind.NO_SPACE, is_on=self.lacks_space)
            self._give_room_back()
            self._mend_snapshot()
            with suppress(UnitError):  # an address that is none was given by `force-new`
                self._tell_client_port()
            driver.version.tell()
            self._hand_over()
            self._ask_for_hashes()
            await asyncio.sleep(driver.settings.housekeeping_ms / 1_000)

    def _give_room_back(self) -> None:
        """A full disk may be full of our own log, which nothing shortens while puts are refused."""
        driver = self._driver
        is_soon = driver.now_ms - self._reclaimed_ms < RECLAIM_PAUSE_MS
        if self.lacks_space and not is_soon and driver.storage.wal.status().segment_count > 1:
            self._reclaimed_ms = driver.now_ms
            self._reclaim()

    def _announce(self, kind: AlarmKind, *, is_on: bool) -> None:
        driver = self._driver
        alarm = Alarm(driver.node.id, kind)
        is_member = driver.node.id in driver.node.configuration.members()
        if is_member and is_on != (alarm in driver.applier.control.alarms):
            driver.propose_control(encode_alarm(alarm, is_on=is_on))

    def _tell_client_port(self) -> None:
        """Founders can not agree on ports that each was told alone, so each says its own.

        Whoever names another port than the usual one knows better: it may be that of a proxy.
        """
        driver = self._driver
        node, addresses = driver.node.id, dict(driver.node.configuration.addresses)
        raft, client = split_member_address(addresses.get(node, ""))
        # A witness keeps no such words, and would say them for ever.
        if not driver.client_port or not raft or node in driver.node.configuration.witnesses:
            return
        known = parse_address(client) if client else None
        if known is None or known.port == CLIENT_PORT_BASE + node:
            host = (known or parse_address(raft)).host
            address = format_address(host, driver.client_port)
            if address != split_member_address(driver.address_of(node))[1]:
                driver.propose_control(encode_client_address(node, address))

    def compare(self, recorded: HashCheck | None) -> None:
        """Says in the log what this member's state is, where that is asked for.

        Args:
            recorded: the hash that was just recorded; a leader begins a comparison with it.
        """
        driver, control = self._driver, self._driver.applier.control
        if recorded is None and not control.is_asked:
            return
        control.is_asked = False
        if driver.is_corrupt:
            # They were let in before this was known, maybe by a member that had just started.
            corrupt = StateCorrupt(nodes=(driver.node.id,))
            driver.waiting.fail_all(OutcomeUnknown("the member's state is corrupt"), corrupt)
        said = control.find_answer(driver.node.id)
        if said is None or said.index <= self._told_index:
            is_early = driver.now_ms - self._compared_ms < self._pause_ms
            if recorded is None or is_early or driver.node.role is not Role.LEADER:
                return
            said = recorded
            self._compared_ms = driver.now_ms
            self._compared_index = driver.applier.applied_index
        self._told_index = said.index
        driver.propose_control(encode_hash(said, driver.node.id))

    def check_heir(self, target: NodeId) -> None:
        """Refuses to hand leadership from a good state to a corrupt one.

        Raises:
            InvalidTransfer: it would be.
        """
        if self._driver.applier.control.is_corrupt(target) and not self._driver.is_corrupt:
            raise InvalidTransfer(f"the state of node {target} is corrupt", target=target)

    def _ask_for_hashes(self) -> None:
        """Has a comparison begin when something was applied, or a long time went by."""
        driver, control, settings = (
            self._driver,
            self._driver.applier.control,
            self._driver.settings,
        )
        # What the leader said in the last one is an entry itself.
        is_changed = driver.applier.applied_index > self._compared_index + 1
        pause_ms = settings.compare_idle_ms
        if control.is_undecided:
            pause_ms = self._pause_ms
        elif control.has_corrupt or is_changed:
            pause_ms = settings.compare_ms
        if driver.node.role is Role.LEADER and driver.now_ms - self._compared_ms >= pause_ms:
            driver.propose_control(encode_hash_request())

    def _hand_over(self) -> None:
        """Has another member lead while this one's state is corrupt, if that one's is right, or
        its disk is full, if that one's has room: a leader without room refuses all writes.

        Such a member may still win an election: its log may be the only complete one.
        """
        driver, control = self._driver, self._driver.applier.control
        if not (driver.is_corrupt or self.lacks_space) or driver.node.role is not Role.LEADER:
            return
        full = () if driver.is_corrupt else control.nodes_without_space()
        configuration = driver.node.configuration
        peers = find_level_peers(driver, driver.options.election_timeout_ms_min)
        heirs = [
            (match_index, node)
            for node, match_index in peers.items()
            if node in configuration.voters
            and configuration.may_lead(node)
            and not control.is_corrupt(node)
            and node not in full
        ]
        if heirs:
            with suppress(RaftError):
                driver.node.transfer_leadership(max(heirs)[1], driver.now_ms)
            driver.wake()
