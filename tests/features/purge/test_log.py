"""Purge log and journal: acknowledged purges survive truncation and corruption."""

from __future__ import annotations

import errno
import os
from contextlib import closing, suppress
from pathlib import Path

import pytest

from neuro.engine.cache.purge_rule import (
    Purge,
    PurgeInvalid,
    PurgePosition,
    SelectorKind,
    parse_selector,
)
from neuro.engine.storage import purge_journal
from neuro.engine.storage.purge_journal import PAYLOAD_BYTES_MAX, PurgeJournal, PurgeRecord
from neuro.errors import InvalidArgument, SlabFull
from neuro.features.purge.log import LocalPurgeLog, LoggedPurge
from neuro.util import atomic_files

RULES = [(1, b"tag:blog"), (2, b"http://a/"), (3, b""), (1, b"tag:" + bytes(40))]


def entry(number: int) -> LoggedPurge:
    purge = Purge(0, number, bool(number % 2), "who", (parse_selector("tag", f"t{number}"),))
    return LoggedPurge(purge, number + 1)


def times(log: LocalPurgeLog, after: int = 0) -> list[int]:
    return [logged.purge.at_s for logged in log.replay(after)]


def test_purges_come_back_in_order_with_their_numbers(tmp_path: Path) -> None:
    log = LocalPurgeLog(tmp_path / "purges")
    assert [logged.purge.sequence for logged in log.append([entry(1), entry(2)])] == [1, 2]
    log.mark_applied(1)
    log.append([entry(3)])
    log.close()
    again = LocalPurgeLog(tmp_path / "purges")
    assert (again.last_sequence, again.applied_sequence) == (3, 0)
    assert times(again) == [1, 2, 3]
    assert times(again, 1) == [2, 3]
    again.forget(3)
    again.close()
    last = LocalPurgeLog(tmp_path / "purges")
    assert (times(last), last.last_sequence) == ([], 3)
    assert last.append([entry(4)])[0].purge.sequence == 4
    last.close()


def test_truncated_file_gives_a_prefix_of_the_records(tmp_path: Path) -> None:
    file = tmp_path / "purges"
    log = LocalPurgeLog(file)
    log.append([entry(1)])
    whole = len(file.read_bytes())
    log.append([entry(2)])
    log.close()
    data = file.read_bytes()
    for length in range(whole, len(data)):
        file.write_bytes(data[:length])
        cut = LocalPurgeLog(file)
        assert times(cut) == [1]
        cut.close()


def test_damage_before_the_end_means_that_everything_is_purged(tmp_path: Path) -> None:
    file = tmp_path / "purges"
    log = LocalPurgeLog(file)
    log.append([entry(1), entry(2)])
    log.close()
    data = file.read_bytes()
    for at in range(len(data) // 3):
        file.write_bytes(data[:at] + bytes((data[at] ^ 0x55,)) + data[at + 1 :])
        damaged = LocalPurgeLog(file)
        kinds = {item.kind for logged in damaged.replay(0) for item in logged.purge.selectors}
        assert SelectorKind.ALL in kinds or times(damaged) == [1, 2]
        damaged.close()


def fail_with_io_error(*_: object) -> None:
    raise OSError(errno.EIO, "Input/output error")


@pytest.mark.parametrize("offset", [0, 30], ids=["header", "record"])
@pytest.mark.parametrize("step", ["compact", "append"])
def test_interrupted_recovery_from_corruption_still_purges_everything(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, offset: int, step: str
) -> None:
    file = tmp_path / "purges"
    with closing(LocalPurgeLog(file)) as log:
        log.append([entry(1), entry(2)])
    data = bytearray(file.read_bytes())
    data[offset] ^= 0x55
    file.write_bytes(data)
    with monkeypatch.context() as patch, suppress(OSError):
        patch.setattr(PurgeJournal, step, lambda journal, *_: fail_with_io_error(journal.close()))
        LocalPurgeLog(file).close()
    with closing(LocalPurgeLog(file)) as log:
        assert [each.purge.selectors[0].kind for each in log.replay(0)] == [SelectorKind.ALL]


def test_purge_is_kept_after_a_compaction_that_failed_after_its_rename(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(LocalPurgeLog(tmp_path / "purges")) as log:
        log.append([entry(1)])
        with monkeypatch.context() as patch:
            patch.setattr(atomic_files, "sync_directory", fail_with_io_error)
            with pytest.raises(OSError, match="Input/output error"):
                log.forget(1)
        log.append([entry(2)])
    with closing(LocalPurgeLog(tmp_path / "purges")) as log:
        assert times(log) == [2]


def test_a_message_of_another_version_is_rejected() -> None:
    data = entry(1).purge.to_bytes()
    assert Purge.from_bytes(data) == entry(1).purge
    for bad in (b"", b"\x90", data[:-1], data.replace(b"\x96\x01", b"\x96\x02"), b"\xc1" * 9):
        with pytest.raises(PurgeInvalid):
            Purge.from_bytes(bad)


def test_a_new_file_takes_the_place_of_one_that_the_disk_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: int) -> None:
        raise OSError(28, "No space left on device")

    log = LocalPurgeLog(tmp_path / "purges")
    log.append([entry(1)], PurgePosition(b"i" * 16, 7))
    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", refuse)
        patch.setattr(os, "fsync", refuse)
        for _ in range(2):
            with pytest.raises(OSError, match="No space"):
                log.append([entry(2)])
    assert log.append([entry(3)])[0].purge.sequence == 2
    log.mark_applied(1)
    log.close()
    again = LocalPurgeLog(tmp_path / "purges")
    assert (times(again), again.applied_sequence) == ([1, 3], 0)
    assert again.shared_position == PurgePosition(b"i" * 16, 7)
    again.close()


# -- The purge journal: flushed records survive any damage to the file.


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "purges"


def write_rules(path: Path) -> list[PurgeRecord]:
    journal = PurgeJournal.open(path)
    records = [journal.append(kind, payload) for kind, payload in RULES]
    journal.flush()
    journal.close()
    return records


def reopen(path: Path) -> PurgeJournal:
    journal = PurgeJournal.open(path)
    journal.close()
    return journal


def test_records_come_back_in_order_and_numbers_continue(path: Path) -> None:
    records = write_rules(path)
    assert [record.sequence for record in records] == [1, 2, 3, 4]
    journal = PurgeJournal.open(path)
    assert journal.records == records
    assert journal.append(9, b"x").sequence == 5
    journal.close()


def test_a_file_cut_anywhere_gives_the_records_before_the_cut(path: Path) -> None:
    records = write_rules(path)
    content = path.read_bytes()
    for length in range(len(content)):
        path.write_bytes(content[:length])
        journal = reopen(path)
        assert journal.records == records[: len(journal.records)]
        # Only a missing file header is suspicious. A crash normally leaves a truncated end.
        assert journal.is_damaged == (0 < length < 20)
        assert reopen(path).records == journal.records


def test_a_flipped_bit_loses_the_end_or_is_reported(path: Path) -> None:
    records = write_rules(path)
    content = path.read_bytes()
    last = len(content) - 18 - len(RULES[-1][1])
    for place in range(len(content)):
        for bit in (1, 128):
            damaged = bytearray(content)
            damaged[place] ^= bit
            path.write_bytes(damaged)
            journal = reopen(path)
            assert journal.is_damaged == (place < last), place
            assert journal.records == records[: len(journal.records)]
            assert len(journal.records) < len(records)


def test_compaction_keeps_given_records_and_the_sequence(path: Path) -> None:
    records = write_rules(path)
    journal = PurgeJournal.open(path)
    journal.compact(records[1:2])
    assert journal.append(7, b"later").sequence == 5
    journal.flush()
    journal.compact([])
    journal.close()
    journal = PurgeJournal.open(path)
    assert journal.records == []
    assert journal.append(7, b"last").sequence == 6
    journal.close()


def test_a_corrupt_journal_is_usable_after_compaction(path: Path) -> None:
    path.write_bytes(b"something else entirely, and long enough")
    journal = PurgeJournal.open(path)
    states = [journal.is_damaged]
    journal.compact([])
    states.append(journal.is_damaged)
    assert states == [True, False]
    journal.append(1, b"x")
    journal.close()
    assert not reopen(path).is_damaged


def test_bounds_are_kept(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    journal = PurgeJournal.open(path)
    with pytest.raises(InvalidArgument):
        journal.append(1, bytes(PAYLOAD_BYTES_MAX + 1))
    with pytest.raises(InvalidArgument):
        journal.append(65_536, b"")
    monkeypatch.setattr(purge_journal, "FILE_BYTES_MAX", 100)
    journal.append(1, bytes(50))
    with pytest.raises(SlabFull):
        journal.append(1, bytes(50))
    journal.close()


def test_nothing_is_accepted_after_a_disk_error(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: int) -> None:
        raise OSError(5, "Input/output error")

    journal = PurgeJournal.open(path)
    journal.append(1, b"x")
    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", refuse)
        with pytest.raises(OSError, match="Input/output"):
            journal.flush()
    with pytest.raises(OSError, match="Input/output"):
        journal.append(1, b"y")
    with pytest.raises(OSError, match="Input/output"):
        journal.flush()
    journal.close()
