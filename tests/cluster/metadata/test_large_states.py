"""Tests that snapshots with the largest rows that clients can create are restorable."""

from __future__ import annotations

import pytest

from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.kvstore.state_machine import Op, limits, make_payload

VALUE = b"\1" * (limits.VALUE_BYTES_MAX - 1)


class Log:
    """Driver that applies commands to a state at consecutive indexes."""

    def __init__(self) -> None:
        self.state = ReplicatedState()
        self.index = 1

    def run(self, op: Op, *arguments: object, **session: int) -> str:
        self.index += 1
        return self.state.apply(self.index, 1, make_payload(op, *arguments, **session)).code

    def store_and_restore(self) -> ReplicatedState:
        """Return the state restored from a snapshot, as after a restart."""
        chunks = list(self.state.snapshot())
        self.state.verify(chunks)
        found = ReplicatedState()
        found.restore(chunks)
        assert found.state_hash == self.state.state_hash
        assert list(found.snapshot()) == chunks
        return found


@pytest.mark.slow
def test_a_session_keeps_results_up_to_a_bound_in_bytes() -> None:
    log = Log()
    log.run(Op.PUT, "k", VALUE, 0)
    log.run(Op.SESSION_OPEN)
    read = [["get", "k"]] * 4
    codes = [
        log.run(Op.TXN, [], read, [], session=3, sequence=number, acknowledged=1)
        for number in range(1, 36)
    ]
    assert codes[:4] == ["ok"] * 4
    assert codes[5:] == ["session_full"] * 30
    log.store_and_restore()
    # The client acknowledges its results and continues.
    assert log.run(Op.TXN, [], read, [], session=3, sequence=40, acknowledged=40) == "ok"


def test_all_sessions_together_keep_results_up_to_a_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("neuro.kvstore.state_machine.sessions.SESSIONS_BYTES_MAX", 3 << 20)
    log = Log()
    log.run(Op.PUT, "k", VALUE, 0)
    sessions = []
    for _ in range(4):
        log.run(Op.SESSION_OPEN)
        sessions.append(log.index)
        assert log.run(Op.TXN, [], [["get", "k"]], [], session=log.index, sequence=1) == "ok"
    state = log.store_and_restore()
    assert state.keys.session_count == 2
    assert log.run(Op.PUT, "a", b"", 0, session=sessions[0], sequence=2) == "session_expired"
    assert log.run(Op.PUT, "a", b"", 0, session=sessions[3], sequence=2) == "ok"


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["lease", "prefix"])
def test_a_change_of_many_large_keys_is_read_again(ending: str) -> None:
    log = Log()
    log.run(Op.LEASE_GRANT, 60_000)
    lease = log.index
    count = 40
    for number in range(count):
        log.run(Op.PUT, f"k{number}", b"%d" % number + VALUE[9:], lease)
    if ending == "lease":
        assert log.run(Op.LEASE_REVOKE, lease) == "ok"
    else:
        assert log.run(Op.DELETE, "k", True) == "ok"
    # Regression: from 128 MiB on, a single row with all changes exceeded the read limit.
    assert max(map(len, log.state.snapshot())) < 36 << 20
    state = log.store_and_restore()
    changes = state.keys.changes_at(state.keys.revision)
    assert changes == log.state.keys.changes_at(state.keys.revision)
    assert len(changes) == count
    # It is forgotten like any other once there is a later one.
    log.run(Op.PUT, "after", b"", 0)
    assert log.store_and_restore().keys.compacted_revision == count + 1
