"""Periodic maintenance of a Raft member.

It checks free disk space (on a thread), raises alarms, publishes the client address, starts state
hash checks, and transfers leadership away from a full or corrupt member. All client-visible changes
go through the log.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from neuro.errors import UnitError
from neuro.kvstore.driver.membership_changes import list_caught_up_peers
from neuro.kvstore.driver.status_reporter import StatusReporter
from neuro.kvstore.replica.interfaces import (
    Alarm,
    AlarmKind,
    OutcomeUnknown,
    StateCorrupt,
    split_member_address,
)
from neuro.kvstore.replica.system_state import (
    encode_alarm,
    encode_client_address,
    encode_hash,
    encode_hash_request,
)
from neuro.raft import InvalidTransfer, RaftError, Role
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import sleep_until_tick
from neuro.util.units import format_address, parse_address

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.kvstore.driver.driver_callbacks import MemberHost
    from neuro.kvstore.replica.system_state import HashCheck
    from neuro.raft import NodeId

RECLAIM_PAUSE_MS = 10_000
"""Minimum interval between snapshots taken to free disk space."""
COMPARE_PAUSE_MS = 2_000
"""Minimum interval between hash checks, since a new one stops waiting for replies to the last."""


class Housekeeper(Service):
    """Background task for a member's disk space checks, alarms and state hash checks."""

    def __init__(
        self, driver: MemberHost, reclaim: Callable[[], None], repair_snapshot: Callable[[], None]
    ) -> None:
        """Create the task without starting it. `reclaim` must fully compact the log."""
        self._driver = driver
        self._reclaim = reclaim
        self._repair_snapshot = repair_snapshot
        self._reclaimed_ms = driver.now_ms - RECLAIM_PAUSE_MS
        self._is_low_on_space = False
        self._pause_ms = min(COMPARE_PAUSE_MS, driver.settings.compare_ms)
        self._compared_ms = driver.now_ms - self._pause_ms
        self._compared_index = 0
        self._reported_index = 0
        self._reporter = StatusReporter(driver)
        self.free_bytes = driver.storage.disk.free_bytes()

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._run):
            yield

    @property
    def lacks_space(self) -> bool:
        """Whether this member is low on disk space."""
        writer = self._driver.writer
        return self._is_low_on_space or writer.is_low_on_space or writer.is_full

    async def _run(self) -> None:
        driver = self._driver
        while not driver.is_over:
            self._reporter.poll()
            try:
                self.free_bytes = await asyncio.to_thread(driver.storage.disk.free_bytes)
            except OSError as error:
                driver.fail(error)
                return
            reserve = driver.settings.space_reserve_bytes
            # Clearing the alarm takes twice the reserve, so that it does not flap.
            limit = 2 * reserve if self._is_low_on_space else reserve
            self._is_low_on_space = self.free_bytes < limit
            self._announce(AlarmKind.NO_SPACE, is_on=self.lacks_space)
            self._reclaim_space()
            self._repair_snapshot()
            with suppress(UnitError):  # `force-new` may have set an invalid address.
                self._publish_client_port()
            driver.version.publish()
            self._transfer_if_unhealthy()
            self._report_members()
            self._request_hash_check()
            await sleep_until_tick(driver.settings.housekeeping_ms / 1_000)

    def _report_members(self) -> None:
        """Give the Raft core what it needs to choose the voters, if there is a choice."""
        driver, configuration = self._driver, self._driver.node.configuration
        if configuration.promotable and configuration.is_voter(driver.node.id):
            unhealthy = (alarm.node for alarm in driver.alarms())
            driver.node.report_members(driver.read_regions(), unhealthy)

    def _reclaim_space(self) -> None:
        """Compact the log on a full disk, since rejected puts would never trigger a snapshot."""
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

    def _publish_client_port(self) -> None:
        """Publish this member's client port, which the other initial members cannot know.

        A configured non-default port is kept, because it may belong to a proxy.
        """
        driver = self._driver
        node, addresses = driver.node.id, dict(driver.node.configuration.addresses)
        raft, client = split_member_address(addresses.get(node, ""))
        if not driver.client_port or not raft:
            return
        known = parse_address(client) if client else None
        if known is None or known.port == driver.settings.default_client_port:
            host = (known or parse_address(raft)).host
            address = format_address(host, driver.client_port)
            if address != split_member_address(driver.address_of(node))[1]:
                driver.propose_control(encode_client_address(node, address))

    def report_state_hash(self, recorded: HashCheck | None) -> None:
        """Propose this member's state hash if needed, so that members can detect corruption.

        A member reports its hash if it differs from one already reported, or while any member is
        marked corrupt. If this member is marked corrupt, its pending requests are failed.

        Args:
            recorded: The hash just recorded, if any. A leader starts a new comparison with it.
        """
        driver, control = self._driver, self._driver.applier.control
        if recorded is None and not control.has_new_report:
            return
        control.has_new_report = False
        if driver.is_corrupt:
            # These requests were admitted before the corruption was known.
            corrupt = StateCorrupt(nodes=(driver.node.id,))
            driver.waiters.fail_all(OutcomeUnknown("the member's state is corrupt"), corrupt)
        report = control.find_hash_to_report(driver.node.id)
        if report is None or report.index <= self._reported_index:
            is_early = driver.now_ms - self._compared_ms < self._pause_ms
            if recorded is None or is_early or driver.node.role is not Role.LEADER:
                return
            report = recorded
            self._compared_ms = driver.now_ms
            self._compared_index = driver.applier.applied_index
        self._reported_index = report.index
        driver.propose_control(encode_hash(report, driver.node.id))

    def check_transfer_target(self, target: NodeId) -> None:
        """Check that a leadership transfer would not go from a healthy to a corrupt member.

        Raises:
            InvalidTransfer: The target's state is corrupt and this member's is not.
        """
        if self._driver.applier.control.is_corrupt(target) and not self._driver.is_corrupt:
            raise InvalidTransfer(f"the state of node {target} is corrupt", target=target)

    def _request_hash_check(self) -> None:
        """Start a hash check if entries were applied. The hash changes only with them."""
        driver, control, settings = (
            self._driver,
            self._driver.applier.control,
            self._driver.settings,
        )
        # The leader's hash from the last check is itself an entry.
        is_changed = driver.applier.applied_index > self._compared_index + 1
        if not (control.is_undecided or control.has_corrupt or is_changed):
            return
        pause_ms = self._pause_ms if control.is_undecided else settings.compare_ms
        if driver.node.role is Role.LEADER and driver.now_ms - self._compared_ms >= pause_ms:
            driver.propose_control(encode_hash_request())

    def _transfer_if_unhealthy(self) -> None:
        """Transfer leadership to a healthy member if this one is corrupt or out of space.

        A full leader rejects all writes. Such a member may still win an election, because its log
        may be the only complete one.
        """
        driver, control = self._driver, self._driver.applier.control
        if not (driver.is_corrupt or self.lacks_space) or driver.node.role is not Role.LEADER:
            return
        full = () if driver.is_corrupt else control.nodes_without_space()
        configuration = driver.node.configuration
        peers = list_caught_up_peers(driver, driver.options.election_timeout_ms_min)
        targets = [
            (match_index, node)
            for node, match_index in peers.items()
            if node in configuration.voters and not control.is_corrupt(node) and node not in full
        ]
        if targets:
            with suppress(RaftError):
                driver.node.transfer_leadership(max(targets)[1], driver.now_ms)
            driver.wake()
