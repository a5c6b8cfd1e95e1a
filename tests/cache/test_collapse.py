"""Request collapsing: leaders, waiters and their release."""

from __future__ import annotations

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from neuro.cache import CollapseTable, Role, Wake, WakeAction
from neuro.cache.request_collapsing import COLD_STEP_MS, COLD_WAIT_MS

KEYS = st.sampled_from([b"a", b"b", b"c"])
PER_KEY = 3
TOTAL = 5
WAIT_MS = 25


def test_the_first_leads_and_the_others_wait_until_it_shares() -> None:
    table = CollapseTable()
    assert [table.join(b"k", number, 0) for number in (1, 2, 3)] == [
        Role.LEADER,
        Role.FOLLOWER,
        Role.FOLLOWER,
    ]
    assert (len(table._flights), table._waiter_count) == (1, 2)
    assert table.share(b"k", 1) == [Wake(2, WakeAction.USE), Wake(3, WakeAction.USE)]
    assert (len(table._flights), table._waiter_count) == (0, 0)
    assert table.join(b"k", 4, 0) is Role.LEADER


def test_a_response_that_is_of_no_use_to_others_releases_all_at_once() -> None:
    table = CollapseTable()
    for number in (1, 2, 3):
        table.join(b"k", number, 0)
    assert table.release(b"k", 1) == [Wake(2, WakeAction.FETCH), Wake(3, WakeAction.FETCH)]
    assert table.join(b"k", 4, 0) is Role.LEADER


def test_a_waiter_whose_client_left_is_not_woken() -> None:
    table = CollapseTable()
    for number in (1, 2, 3):
        table.join(b"k", number, 0)
    assert table.leave(b"k", 2)
    assert not table.leave(b"k", 2)
    assert not table.leave(b"other", 3)
    assert table.share(b"k", 1) == [Wake(3, WakeAction.USE)]


def test_waiting_is_bounded_in_time() -> None:
    table = CollapseTable(wait_timeout_ms=50)
    table.join(b"k", 1, 0)
    table.join(b"k", 2, 10)
    table.join(b"k", 3, 20)
    assert table.next_deadline_ms() == 60
    assert table.expire(59) == []
    assert table.expire(60) == [Wake(2, WakeAction.FETCH)]
    assert table.next_deadline_ms() == 70
    assert table.share(b"k", 1) == [Wake(3, WakeAction.USE)]
    assert table.next_deadline_ms() is None


def test_waiting_is_bounded_in_number() -> None:
    table = CollapseTable(waiters_per_key_max=1, waiters_total_max=2)
    roles = [
        table.join(key, number, 0)
        for number, key in enumerate(b"aaabbccc".hex(" ").encode().split())
    ]
    assert roles == [
        *(Role.LEADER, Role.FOLLOWER, Role.ALONE),
        *(Role.LEADER, Role.FOLLOWER),
        *(Role.LEADER, Role.ALONE, Role.ALONE),
    ]


def test_some_waiters_on_a_cold_key_fetch_for_themselves() -> None:
    """A key that was never stored may turn out to be uncacheable."""
    table = CollapseTable()
    assert table.join(b"k", 0, 0, is_cold=True) is Role.LEADER
    for number in range(1, 20):
        table.join(b"k", number, 0)
    assert table.expire(COLD_WAIT_MS - 1) == []
    assert table.expire(COLD_WAIT_MS) == [Wake(number, WakeAction.LEAD) for number in (1, 2, 3, 4)]
    # The first shareable response serves all waiters, regardless of the original leader.
    later = COLD_WAIT_MS + COLD_STEP_MS
    assert [wake.waiter for wake in table.expire(later)] == list(range(5, 13))
    assert table.share(b"k", 3) == [Wake(number, WakeAction.USE) for number in range(13, 20)]
    assert table.share(b"k", 0) == []


# -- Model test of the collapse table under arbitrary event sequences.


class CollapseMachine(RuleBasedStateMachine):
    """Reference implementation: linearly searched lists of (key, request, deadline)."""

    def __init__(self) -> None:
        super().__init__()
        self.table = CollapseTable(
            waiters_per_key_max=PER_KEY,
            waiters_total_max=TOTAL,
            wait_timeout_ms=WAIT_MS,
        )
        self.now_ms = 0
        self.next_request = 0
        self.leaders: list[tuple[bytes, int]] = []
        self.waiters: list[tuple[bytes, int, int]] = []
        self.finished: set[int] = set()

    def _leader(self, key: bytes) -> int | None:
        return next((leader for known, leader in self.leaders if known == key), None)

    def _finish(self, wakes: list[Wake], expected: list[int], result: WakeAction) -> None:
        assert wakes == [Wake(waiter, result) for waiter in expected]
        for waiter in expected:
            assert waiter not in self.finished
        self.finished.update(expected)

    def _land(self, key: bytes) -> list[int]:
        woken = [waiter for known, waiter, _ in self.waiters if known == key]
        self.waiters = [entry for entry in self.waiters if entry[0] != key]
        self.leaders = [entry for entry in self.leaders if entry[0] != key]
        return woken

    @rule(key=KEYS)
    def join(self, key: bytes) -> None:
        request = self.next_request
        self.next_request += 1
        if self._leader(key) is None:
            expected = Role.LEADER
            self.leaders.append((key, request))
        elif (
            len([1 for known, _, _ in self.waiters if known == key]) >= PER_KEY
            or len(self.waiters) >= TOTAL
        ):
            expected = Role.ALONE
        else:
            expected = Role.FOLLOWER
            self.waiters.append((key, request, self.now_ms + WAIT_MS))
        assert self.table.join(key, request, self.now_ms) is expected

    @rule(key=KEYS)
    def share(self, key: bytes) -> None:
        leader = self._leader(key)
        wakes = self.table.share(key, -1 if leader is None else leader)
        self._finish(wakes, self._land(key) if leader is not None else [], WakeAction.USE)

    @rule(key=KEYS)
    def release(self, key: bytes) -> None:
        leader = self._leader(key)
        number = -1 if leader is None else leader
        wakes = self.table.release(key, number)
        self._finish(wakes, self._land(key) if leader is not None else [], WakeAction.FETCH)

    @rule(key=KEYS, request=st.integers(0, 30))
    def leave(self, key: bytes, request: int) -> None:
        waits = any(known == key and waiter == request for known, waiter, _ in self.waiters)
        self.waiters = [entry for entry in self.waiters if (entry[0], entry[1]) != (key, request)]
        assert self.table.leave(key, request) is waits
        self.finished.update([request] if waits else [])

    @rule(elapsed_ms=st.integers(0, 30))
    def let_time_pass(self, elapsed_ms: int) -> None:
        self.now_ms += elapsed_ms
        late = [waiter for _, waiter, deadline in self.waiters if deadline <= self.now_ms]
        self.waiters = [entry for entry in self.waiters if entry[2] > self.now_ms]
        wakes = self.table.expire(self.now_ms)
        assert sorted(wake.waiter for wake in wakes) == sorted(late)
        assert all(wake.action is WakeAction.FETCH for wake in wakes)

    @invariant()
    def counts_agree_and_stay_bounded(self) -> None:
        assert self.table._waiter_count == len(self.waiters) <= TOTAL
        assert len(self.table._flights) == len(self.leaders)
        deadline = min((entry[2] for entry in self.waiters), default=None)
        assert self.table.next_deadline_ms() == deadline


CollapseMachine.TestCase.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)
TestCollapseTable = CollapseMachine.TestCase
