"""Read-only invariant checks of log entries, configurations, snapshots and applied state."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.kvstore.state_machine import CommandResult
from neuro.raft import Configuration, Entry, EntryKind, SnapshotMeta
from neuro.raft.log import RaftLog
from tests.kvstore.sim.global_state import GlobalState, Violation, require
from tests.kvstore.sim.oracle import Oracle, describe_rows

if TYPE_CHECKING:
    from tests.kvstore.sim.shell import Shell

STATE_INTERVAL: Final = 8
"""How often the whole state is compared, and not only its hash."""


def check_entries(
    ledger: GlobalState, process: Shell, entries: tuple[Entry, ...], log: RaftLog
) -> None:
    """Check entries that are appended to a member's log."""
    previous = log.store.term_at(entries[0].index - 1)
    for entry in entries:
        key = (entry.index, entry.term)
        known = ledger.entries.get(key)
        if known is None:
            ledger.entries[key] = (previous or 0, entry)
            if entry.kind is EntryKind.CONFIGURATION:
                _check_new_configuration(ledger, entry, log)
        else:
            before, other = known
            if previous is not None and before != previous:
                raise Violation("log_matching", f"{key} follows {previous} and {before}")
            if other is not entry and other != entry:
                raise Violation("log_matching", f"{key} differs on {process.id}")
        previous = entry.term


def _check_new_configuration(ledger: GlobalState, entry: Entry, log: RaftLog) -> None:
    new = Configuration.from_bytes(entry.data)
    old = log.configuration_at(entry.index - 1)
    at = max(index for index, _ in log._configurations if index < entry.index)
    committed = max(log.commit_index, *ledger.committed)
    require(at <= committed, "one_change_at_a_time", f"{entry.index} while {at} is not committed")
    own_term = (
        entry.term in ledger.commit_of_term or log.store.term_at(log.commit_index) == entry.term
    )
    require(
        own_term,
        "change_after_own_commit",
        f"{entry.index} before anything of term {entry.term} is committed",
    )
    require(_is_legal_step(old, new), "configuration_step", "{} -> {}", old, new)
    # Check against this log only: a deposed leader may not know of a removal, and its entries are
    # truncated later.
    back = set(new.members()).intersection(old.removed)
    require(not back, "removed_stays_out", f"{sorted(back)} came back")
    ledger.configurations[entry.index, entry.term] = new
    ledger.world.counters["voter_replaced"] += bool(new.learners_next)


def _is_legal_step(old: Configuration, new: Configuration) -> bool:
    if old.is_joint:
        return new.outgoing == () and new.voters == old.voters
    if new.is_joint:
        return new.outgoing == old.voters
    return len(set(old.voters) ^ set(new.voters)) <= 1


def check_boot(ledger: GlobalState, process: Shell) -> None:
    """Check that a starting member uses the configuration on its disk, and that the cluster had it."""
    node = process.node
    assert node is not None
    image = process.disk.image
    expected = image.base.configuration
    if image.snapshot is not None and image.term_at(image.snapshot.meta.index) is None:
        expected = image.snapshot.meta.configuration
    for entry in image.entries:
        if entry.kind is EntryKind.CONFIGURATION:
            expected = Configuration.from_bytes(entry.data)
    require(
        node.configuration == expected,
        "configuration_agreement",
        "{} boots with {}, its disk says {}",
        process.id,
        node.configuration,
        expected,
    )
    for meta in (image.base, image.snapshot.meta if image.snapshot else image.base):
        check_snapshot_configuration(ledger, process, meta)


def check_snapshot_configuration(ledger: GlobalState, process: Shell, meta: SnapshotMeta) -> None:
    """Check that a snapshot has the configuration that was committed at its position."""
    known = ledger.configuration_at(meta.index)
    if meta.index and known is not None:
        require(
            meta.configuration == known,
            "configuration_agreement",
            "{} has {} at {}, not {}",
            process.id,
            meta.configuration,
            meta.index,
            known,
        )


def check_configuration(ledger: GlobalState, process: Shell, log: RaftLog) -> None:
    """Check that the active configuration is the latest one in the log."""
    index = log.configuration_index
    require(
        index <= log.last_index,
        "configuration_agreement",
        "{} uses a configuration at {}, its log ends at {}",
        process.id,
        index,
        log.last_index,
    )
    term = log.store.term_at(index)
    known = ledger.configurations.get((index, term or 0))
    require(
        known is not None or index <= log.store.base_index,
        "configuration_agreement",
        "{} uses a configuration at {}, where its log has none",
        process.id,
        index,
    )
    if known is not None and known is not log.configuration:
        require(
            known == log.configuration,
            "configuration_agreement",
            "{} at {}: {}, not {}",
            process.id,
            index,
            log.configuration,
            known,
        )


def check_applied(
    ledger: GlobalState, oracle: Oracle, process: Shell, entry: Entry, outcome: CommandResult | None
) -> None:
    """Check an entry that a member applied."""
    machine = process.machine
    known = ledger.applied.get(entry.index)
    term = ledger.committed.get(entry.index, (entry.term, 0))[0]
    require(term == entry.term, "state_machine_safety", "term {}, not of {}", term, entry)
    if known is not None:
        is_same = known is entry or known == entry
        require(is_same, "state_machine_safety", "{} and {}", known, entry)
    else:
        ledger.applied[entry.index] = entry
    chain = machine.chain
    known_chain = ledger.state_chain.get(entry.index)
    if known_chain is None:
        ledger.state_chain[entry.index] = chain
        oracle.check(ledger, entry, outcome)
        late = oracle.just_executed
        require(late not in ledger.refused, "refused_never_executes", "{} was refused", late)
        if entry.index % STATE_INTERVAL == 0:
            page = machine.keys.scan("")
            assert page is not None
            oracle.check_state(
                describe_rows(page.items), machine.keys.lease_ids(), "meaning_of_commands"
            )
    else:
        is_same = chain == known_chain
        require(is_same, "state_equality", "{} at {}", process.id, entry.index)


def check_restored(ledger: GlobalState, process: Shell, meta: SnapshotMeta) -> None:
    """Check a member's state after it restored a snapshot."""
    machine = process.machine
    require(
        machine.applied_index == meta.index,
        "snapshot_equality",
        f"snapshot {meta.index} holds {machine.applied_index}",
    )
    chain = ledger.state_chain.get(meta.index)
    if chain is not None:
        require(chain == machine.chain, "snapshot_equality", f"{process.id} at {meta.index}")
    check_snapshot_configuration(ledger, process, meta)
