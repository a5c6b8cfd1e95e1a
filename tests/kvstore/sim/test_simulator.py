"""A sample of seeds, and proof that the simulator itself can be trusted.

`make sim` runs many more. A failing seed prints the command that repeats it.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from neuro.kvstore.state_machine import CommandResult, Op
from neuro.raft import EMPTY_BASE, Entry, EntryKind, HardState
from tests.kvstore.sim.clock import Clock
from tests.kvstore.sim.disk import Batch, Disk, Image, Record
from tests.kvstore.sim.global_state import GlobalState, Violation
from tests.kvstore.sim.machine import Command, Machine, put
from tests.kvstore.sim.oracle import Oracle
from tests.kvstore.sim.rng import Rng
from tests.kvstore.sim.shrink import chart
from tests.kvstore.sim.simulated_storage import DAMAGE, SimulatedStorage
from tests.kvstore.sim.simulation import Simulation
from tests.kvstore.sim.swarm import EFFECTS, FAULTS, REPAIR_FAULTS, add_repairs, draw_swarm
from tests.kvstore.sim.world import World
from tests.support.linearizability import UNKNOWN_END, Operation, find_violation, is_linearizable

SEED_COUNT = 10
ALL_FAULTS_SEED_COUNT = 16
RARE = {"disk_stale_sector"}
"""Effects too rare to expect in a test's sample: a log position is seldom written twice."""


def run_seed(seed: int) -> Counter[str]:
    report = Simulation(seed).run()
    repeat = f"repeat: python -m tests.kvstore.sim --seed {seed} --trace"
    assert not report.violation, f"{report.detail}\n{repeat}"
    return report.counters


@pytest.mark.slow
@pytest.mark.parametrize("seed_count", [3, pytest.param(SEED_COUNT, marks=pytest.mark.slow)])
def test_fresh_seeds_pass(seed_count: int) -> None:
    counters: Counter[str] = Counter()
    for seed in range(1, seed_count + 1):
        counters += run_seed(seed)
    assert counters["leader_elected"] > seed_count
    assert counters["write_acknowledged"] > 100 * seed_count


@pytest.mark.slow
def test_every_fault_is_injected_and_takes_effect() -> None:
    counters: Counter[str] = Counter()
    for seed in range(1, ALL_FAULTS_SEED_COUNT + 1):
        drawn = draw_swarm(World(seed).random("swarm"))
        faults = (*FAULTS, "disk_full")  # Few full disks last until a write fails.
        voters = 3 + 2 * (seed % 2)
        swarm = replace(drawn, faults=faults, fault_gap_ms=250, voter_count=voters)
        swarm = replace(swarm, holder_count=2)
        report = Simulation(seed, swarm=swarm).run()
        assert not report.violation, f"seed {seed}: {report.detail}"
        counters += report.counters
    silent = {name for name in (*FAULTS, *EFFECTS) if not counters[name]}
    assert silent <= RARE, f"{sorted(silent - RARE)} never fired"


@pytest.mark.slow
def test_cluster_replaces_dead_voters_and_recovers_from_older_disks() -> None:
    swarm = add_repairs(draw_swarm(World(1).random("swarm")), Rng(1))
    swarm = replace(swarm, faults=(*REPAIR_FAULTS, "disk_older"), fault_gap_ms=700, learner_count=1)
    report = Simulation(1, swarm=swarm).run()
    assert not report.violation, report.detail
    assert report.counters["voter_replaced"]
    assert report.counters["older_disk_detected"]


@pytest.mark.slow
def test_a_write_that_is_gone_at_the_end_is_noticed() -> None:
    simulation = Simulation(1, fault_ms=500)
    assert not simulation.run().violation
    acknowledged = simulation.tick_history()
    write = Operation("k0", "put", acknowledged, simulation.tick_history(), "lost", result="ok")
    simulation.history.append(write)
    with pytest.raises(Violation, match="linearizability"):
        simulation._check_final_state()
    simulation.monitor.oracle.naive.states[-1]["lost"] = (b"value", 1, 1, 1, 0)
    with pytest.raises(Violation, match="durable_writes"):
        simulation._check_final_state()


@pytest.mark.slow
def test_a_seed_replays_to_the_byte_whatever_the_hash_seed() -> None:
    endings = []
    for hash_seed in ("0", "4711"):
        process = subprocess.run(
            [sys.executable, "-m", "tests.kvstore.sim", "--seed", "9", "--trace"],
            env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(Path.cwd())},
            capture_output=True,
            text=True,
            check=True,
        )
        endings.append(re.sub(r"in [\d.]+ CPU s \(\d+x\)", "", process.stdout))
    assert len(endings[0].splitlines()) > 100
    assert len(set(endings)) == 1


def op(kind: str, start: int, end: int, value: str = "", **facts: str) -> Operation:
    return Operation("k", kind, start, end, value, **facts)


def test_checker_accepts_overlapping_calls_in_either_order() -> None:
    write = op("put", 1, 10, "a")
    for seen in ("", "a"):
        assert is_linearizable([write, op("read", 2, 3, result=seen)])


def test_checker_rejects_a_stale_read() -> None:
    history = [op("put", 1, 2, "a"), op("put", 3, 4, "b"), op("read", 5, 6, result="a")]
    assert find_violation(history) == "k"


def test_checker_rejects_a_value_that_vanishes() -> None:
    reads = [op("read", 3, 4, result="a"), op("read", 5, 6, result="")]
    assert not is_linearizable([op("put", 1, UNKNOWN_END, "a"), *reads])


def test_checker_lets_an_unknown_write_happen_late_or_never() -> None:
    unknown = op("put", 1, UNKNOWN_END, "a")
    for later in ("", "a"):
        history = [unknown, op("read", 2, 3, result=""), op("read", 4, 5, result=later)]
        assert is_linearizable(history)


def test_checker_handles_compare_and_set() -> None:
    first = op("cas", 1, 2, "a", expected="", result="ok")
    assert is_linearizable([first, op("cas", 3, 4, "b", expected="a", result="ok")])
    assert is_linearizable([first, op("cas", 3, 4, "b", expected="", result="differs")])
    assert not is_linearizable([first, op("cas", 3, 4, "b", expected="", result="ok")])


@pytest.mark.parametrize("seed", range(30))
def test_checker_agrees_with_trying_every_order(seed: int) -> None:
    chance = Random(seed)
    points = list(range(10))
    chance.shuffle(points)
    history = []
    for number in range(5):
        start, end = sorted(points[2 * number : 2 * number + 2])
        kind = chance.choice(("put", "read"))
        value = str(number)
        result = chance.choice(("", "0", "1", "2", "3", "4")) if kind == "read" else "ok"
        history.append(op(kind, start, end, value, result=result))
    assert is_linearizable(history) == _some_order_fits(history, "")


def _some_order_fits(left: list[Operation], state: str) -> bool:
    if not left:
        return True
    horizon = min(operation.end for operation in left)
    for operation in left:
        after = operation.apply(state)
        if operation.start < horizon and after is not None:
            rest = [other for other in left if other is not operation]
            if _some_order_fits(rest, after):
                return True
    return False


def test_chart_points_from_sender_to_receiver() -> None:
    rows = chart(["   10 1>3 Append t2", "   11 3>1 AppendReply t2", "   12 2 crashes"])
    assert rows == [
        "          1     2     3     ",
        "      10  |---------->|       1>3 Append t2",
        "      11  |<----------|       3>1 AppendReply t2",
        "      12  |     *     |       2 crashes",
    ]


def make_disk(segment_bytes: int = 1_024) -> Disk:
    return Disk(Image(EMPTY_BASE), SimulatedStorage(1, EMPTY_BASE, b"", segment_bytes))


BATCH: list[Record] = [
    *(Entry(index, 1, EntryKind.COMMAND, b"c" * 700) for index in (1, 2, 3)),
    HardState(1, 2, 3),
]


def test_power_loss_keeps_all_of_a_batch_or_nothing() -> None:
    kept = Counter[int]()
    lost = Counter[str]()
    for seed in range(60):
        disk = make_disk(16_384)
        disk.sim_storage.open()
        disk.batch = Batch(records=list(BATCH))
        lost += disk.lose_power(Rng(seed))
        opened = disk.boot()
        assert (opened.hard_state.vote == 2) == (len(opened.entries) == 3)
        kept[len(opened.entries)] += 1
    assert set(kept) == {0, 3}
    assert lost["lost"]
    assert lost["torn"]


def test_a_recovered_log_that_differs_is_noticed() -> None:
    disk = make_disk()
    disk.sim_storage.open()
    disk.batch = Batch(records=list(BATCH))
    disk.sync()
    disk.sim_storage.close()
    disk.image.entries.pop()
    with pytest.raises(Violation, match="recovery_exact"):
        disk.boot()


def test_a_changed_bit_is_rejected_or_does_not_matter() -> None:
    refused = 0
    for seed in range(60):
        disk = make_disk()
        disk.sim_storage.open()
        disk.batch = Batch(records=list(BATCH))
        disk.sync()
        disk.sim_storage.close()
        disk.sim_storage.flip_bit(Rng(seed))
        try:
            disk.boot()
        except DAMAGE:
            refused += 1
    # One in three is a bit of the identity, which has a copy.
    assert refused > 20


def test_an_old_sector_before_the_last_batch_is_rejected() -> None:
    disk = make_disk(16_384)
    disk.sim_storage.open()
    for entry in BATCH[:3]:
        disk.sim_storage.remember()
        disk.batch = Batch(records=[entry])
        disk.sync()
    disk.sim_storage.close()
    disk.sim_storage._past = {name: bytes(len(old)) for name, old in disk.sim_storage._past.items()}
    assert disk.sim_storage.turn_back_sector(Rng(1))
    with pytest.raises(DAMAGE):
        disk.boot()


def test_a_batch_that_another_one_replaced_is_rejected_when_it_comes_back() -> None:
    disk = make_disk(16_384)
    disk.sim_storage.open()
    for entry in BATCH[:3]:
        disk.batch = Batch(records=[entry])
        disk.sync()
    disk.sim_storage.close()
    assert disk.sim_storage.turn_back(Rng(1)) == "batch"
    with pytest.raises(DAMAGE, match="checksum chain broken"):
        disk.boot()


def test_clock_never_goes_back() -> None:
    clock = Clock(0, 100)
    seen = [clock.read(10)]
    clock.set_rate(0, 20)
    seen += [clock.read(30), clock.read(40)]
    assert clock.true_time_of(200, 40) is None
    clock.set_rate(950, 50)
    clock.jump(5, 60)
    seen += [clock.read(60), clock.read(70)]
    assert seen == sorted(seen)
    due = clock.true_time_of(200, 70)
    assert due is not None
    assert clock.read(due - 1) < 200 <= clock.read(due)


def test_oracle_detects_a_wrong_result_and_a_reapplied_retry() -> None:
    ledger = GlobalState(World(1), EMPTY_BASE)
    machine, oracle = Machine(), Oracle(has_jumps=False)
    opening = Command(Op.SESSION_OPEN, ())
    command = put("k", "v").within(1, 1)
    for index, payload in enumerate((opening, command, command), 1):
        entry = Entry(index, 1, EntryKind.COMMAND, payload.to_bytes())
        outcome = machine.apply(entry)
        assert outcome is not None
        if index == 3:
            with pytest.raises(Violation, match="exactly_once"):
                oracle.check(ledger, entry, outcome._replace(revision=2))
        oracle.check(ledger, entry, outcome)
    assert oracle.executed == {(1, 1): 2}
    other = Entry(4, 1, EntryKind.COMMAND, put("k", "w").to_bytes())
    with pytest.raises(Violation, match="meaning_of_commands"):
        oracle.check(ledger, other, CommandResult("not_found", 1, {}))


def test_oracle_notices_a_lease_that_expires_early() -> None:
    world = World(1)
    ledger = GlobalState(world, EMPTY_BASE)
    machine, oracle = Machine(), Oracle(has_jumps=False)

    def take(command: Command) -> None:
        index = machine.applied_index + 1
        entry = Entry(index, 1, EntryKind.COMMAND, command.to_bytes())
        oracle.check(ledger, entry, machine.apply(entry))

    take(Command(Op.LEASE_GRANT, (1_000,)))
    take(Command(Op.TICK, (0, 500)))
    world.now = 940
    with pytest.raises(Violation, match="lease_not_early"):
        take(Command(Op.TICK, (500, 1_000)))
