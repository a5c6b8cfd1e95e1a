"""A client's plain put on its short way, against the longer way through the decoder and Python."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from neuro import native
from neuro.cluster.api.handlers import answer_write, make_put_checked
from neuro.cluster.kv import KeyValueMachine, Op, Outcome, make_payload
from neuro.cluster.member.applier import Applier
from neuro.cluster.member.pending_requests import SubmissionDesk, split_batches
from neuro.cluster.member.replicated_state import ReplicatedState
from neuro.cluster.metadata import commands as metadata
from neuro.errors import NeuroCacheError
from neuro.framing import FrameDecoder, FrameEncoder
from neuro.raft import Entry, EntryKind

KEYS = st.sampled_from(["a", "a/1", "k" * 31, "k" * 32, "k" * 256, "", "é", "a\n", "k" * 2_000])
VALUES = st.sampled_from([b"", b"v", bytes(255), bytes(256), bytes(70_000)])
PLAIN = st.fixed_dictionaries({"op": st.just("put"), "key": KEYS, "value": VALUES})
REQUESTS = st.builds(
    lambda message, number, others: {**message, "id": number, **others},
    PLAIN,
    st.sampled_from([0, 1, 127, 128, 255, 256, 65_536, 2**32, 2**63 - 1, 2**63, -1]),
    st.dictionaries(
        st.sampled_from(["op", "lease", "id", "key", "value", "timeout_ms"]),
        st.sampled_from(["put", "get", 0, 1, b"v", None, True]),
        max_size=1,
    ),
)


class Client:
    """Remembers what it was told."""

    def __init__(self) -> None:
        self.is_over = False
        self.told: list[Any] = []

    def end_puts(self, answers: bytes, count: int) -> None:
        """Whole frames."""
        decoder = FrameDecoder()
        decoder.feed(answers)
        found = [message for message, _ in decoder]
        decoder.finish()
        assert len(found) == count
        self.told += found

    def end_write(self, number: int, result: Outcome) -> None:
        """The longer way."""
        self.told.append({"id": number, "ok": True, **answer_write(result)})

    def refuse_write(self, number: int, error: NeuroCacheError) -> None:
        """A failure."""
        self.told.append((number, error.code))


def shuffled(message: dict[str, Any], order: list[int]) -> dict[str, Any]:
    names = list(message)
    return {name: message[name] for _, name in sorted(zip(order, names, strict=False))}


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(st.lists(st.tuples(REQUESTS, st.permutations(range(6))), max_size=6), st.integers(0, 400))
def test_what_is_taken_is_what_the_decoder_and_the_checks_say(
    requests: list[tuple[dict[str, Any], list[int]]], cut: int
) -> None:
    encoder = FrameEncoder()
    frames = [encoder.encode(shuffled(message, order)) for message, order in requests]
    data = b"".join(frames)
    data = data[: max(0, len(data) - cut)]
    taken: list[native.PutRequest] = []
    client = Client()
    end = native.split_puts(client, data, taken, 4)
    assert end == sum(len(frame) for frame in frames[: len(taken)])
    decoder = FrameDecoder()
    decoder.feed(data[:end])
    messages = [message for message, _ in decoder]
    decoder.finish()
    assert len(messages) == len(taken) <= 4
    for put, message in zip(taken, messages, strict=True):
        assert (put.number, put.connection, put.group) == (message["id"], client, None)
        assert (put.payload, False) == make_put_checked(message)
    if len(taken) < 4 and len(taken) < len(frames):
        rest = data[end:]
        message = requests[len(taken)][0]
        is_whole = rest.startswith(frames[len(taken)])
        payload = native.make_put(message)
        number = message["id"]
        is_number = type(number) is int and 0 <= number < 2**63
        assert not (
            is_whole and message["op"] == "put" and len(message) == 4 and is_number and payload
        )


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(st.binary(max_size=80), st.lists(st.tuples(st.integers(0, 50), st.integers(0, 255))))
def test_damaged_frames_are_left_to_the_decoder(tail: bytes, flips: list[tuple[int, int]]) -> None:
    frame = bytearray(
        FrameEncoder().encode({"id": 7, "op": "put", "key": "key", "value": b"v" * 9})
    )
    for at, value in flips:
        frame[at % len(frame)] = value
    data = bytes(frame) + tail
    taken: list[native.PutRequest] = []
    end = native.split_puts(Client(), data, taken, 100)
    decoder = FrameDecoder()
    decoder.feed(data[:end])
    messages = [message for message, _ in decoder]
    decoder.finish()
    for put, message in zip(taken, messages, strict=True):
        assert (put.payload, False) == make_put_checked(message)
        assert put.number == message["id"]


RUN = st.lists(
    st.tuples(
        st.sampled_from(["a", "b", "c/1"]),
        st.sampled_from([b"", b"1", bytes(300)]),
        st.sampled_from(["put", "put", "put", "put", "lease", "delete", "noop", "term", "cold"]),
    ),
    max_size=25,
)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(RUN, st.integers(0, 3), st.integers(0, 30))
def test_a_run_of_puts_has_the_results_and_the_state_of_single_ones(
    run: list[tuple[str, bytes, str]], start: int, stop: int
) -> None:
    entries: list[Entry] = []
    term = 3
    for index, (key, value, what) in enumerate(run, 10):
        payload = make_payload(Op.PUT, key, value, 4 if what == "lease" else 0)
        if what == "delete":
            payload = make_payload(Op.DELETE, key, False)
        term += what == "term"
        kind = EntryKind.NO_OP if what == "noop" else EntryKind.COMMAND
        entries.append(Entry(index, term, kind, b"" if what == "noop" else payload))
    stop = min(stop, len(entries))
    machine, twin = KeyValueMachine(is_native=True), KeyValueMachine()
    results = machine.apply_run(tuple(entries), start, stop)
    kinds = [what for _, _, what in run[start:stop]]
    expected = next(
        (
            at
            for at, what in enumerate(kinds)
            if what in ("lease", "delete", "noop") or (what == "term" and at)
        ),
        len(kinds),
    )
    assert len(results) == max(expected, 0)
    singles = [
        twin.apply(entry.index, entry.term, entry.data)
        for entry in entries[start : start + len(results)]
    ]
    assert list(results) == singles
    assert machine.state_hash == twin.state_hash
    assert machine.applied_index == twin.applied_index
    assert machine.size_bytes == twin.size_bytes
    assert b"".join(machine.snapshot()) == b"".join(twin.snapshot())


@settings(max_examples=40, deadline=None)
@given(st.lists(st.sampled_from(["put", "put", "put", "join", "tick", "delete"]), max_size=40),
       st.integers(1, 12), st.integers(1, 2_000))  # fmt: skip
def test_a_member_s_whole_state_is_the_same_in_runs_of_any_length(
    whats: list[str], width: int, first: int
) -> None:
    payloads = {
        "put": make_payload(Op.PUT, "k", b"v", 0),
        "delete": make_payload(Op.DELETE, "k", False),
        "tick": make_payload(Op.TICK, 0, 700),
        "join": metadata.make_command(
            metadata.Op.JOIN, 1, 1, metadata.JOIN_HEAD.pack(5_000, 0, 0) + b"127.0.0.1:9"
        ),
    }
    entries = [
        Entry(index, 1, EntryKind.COMMAND, payloads[what])
        for index, what in enumerate(whats, first)
    ]
    appliers = [Applier(ReplicatedState(is_native=is_native)) for is_native in (True, False)]
    noted: list[list[Any]] = [[], []]
    dues: list[list[Any]] = [[], []]
    for applier, told, due in zip(appliers, noted, dues, strict=True):
        applier.applied_index = first - 1

        def note(at: int, term: int, results: Any, told: list[Any] = told) -> None:
            told += [(index, term, result) for index, result in enumerate(results, at)]

        for at in range(0, len(entries), width):
            due.append(applier.apply_all(tuple(entries[at : at + width]), note))
    assert noted[0] == noted[1]
    assert [index for index, _, _ in noted[0]] == [entry.index for entry in entries]
    assert dues[0] == dues[1]
    assert appliers[0].machine.state_hash == appliers[1].machine.state_hash
    assert appliers[0].applied_index == appliers[1].applied_index
    assert appliers[0].bytes_since_snapshot == appliers[1].bytes_since_snapshot


class Group:
    """Counts who left."""

    def __init__(self) -> None:
        self.left = [0, 0]

    def leave(self, count: int, payload_bytes: int) -> None:
        """See `Counter.leave`."""
        self.left[0] += count
        self.left[1] += payload_bytes


@settings(max_examples=100, deadline=None)
@given(
    st.lists(st.tuples(st.integers(0, 2), st.integers(0, 2), st.booleans()), max_size=60),
    st.sampled_from([0, 100, 2**16 - 3, 2**32 - 3, 2**62]),
)
def test_answers_are_those_of_the_longer_way_and_each_is_told_once(
    puts: list[tuple[int, int, bool]], first_revision: int
) -> None:
    clients, groups = [Client() for _ in range(3)], [Group() for _ in range(3)]
    encoder = FrameEncoder()
    waiters: list[Any] = []
    entries: list[Entry] = []
    for number, (client, group, is_told) in enumerate(puts):
        message = {"id": number * 99, "op": "put", "key": f"k{number % 5}", "value": b"v"}
        native.split_puts(clients[client], encoder.encode(message), waiters, 1)
        waiters[-1].group = groups[group]
        entries.append(Entry(2 + number, 1, EntryKind.COMMAND, waiters[-1].payload))
        if is_told:
            waiters[-1].set_exception(NeuroCacheError("gone"))
    machine, twin = KeyValueMachine(is_native=True), KeyValueMachine()
    for each in (machine, twin):
        each._state.history.compacted = first_revision
    results = machine.apply_run(tuple(entries), 0, len(entries))
    expected: list[list[Any]] = [[], [], []]
    for put, entry in zip(puts, entries, strict=True):
        outcome = twin.apply(entry.index, 1, entry.data)
        if not put[2]:
            number = 99 * (entry.index - 2)
            expected[put[0]].append({"id": number, "ok": True, **answer_write(outcome)})
    if puts:
        assert isinstance(results, native.PutResults)
        strangers = [*waiters, object()]
        assert native.tell_puts(strangers, 0, len(waiters), results, 0) == []
        # A second time nobody is told anything.
        assert native.tell_puts(waiters, 0, len(waiters), results, 0) == []
    for each_client, answers in zip(clients, expected, strict=True):
        assert [told for told in each_client.told if isinstance(told, dict)] == answers
    sizes = [len(entry.data) for entry in entries]
    assert [sum(group.left[at] for group in groups) for at in (0, 1)] == [len(puts), sum(sizes)]
    assert all(waiter.done() and waiter.group is None for waiter in waiters)


class Stranger:
    """A put that the compiled loops do not know, so that everybody asks it by name."""

    def __init__(self, put: native.PutRequest) -> None:
        self._put = put
        self.group: Any = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._put, name)


@settings(max_examples=100, deadline=None)
@given(
    st.lists(st.tuples(st.integers(0, 2), st.integers(0, 300), st.booleans()), max_size=30),
    st.integers(0, 30),
    st.sampled_from([0, 300, 2_000, 1 << 20]),
    st.integers(0, 1),
)
def test_puts_are_let_in_and_gathered_as_by_the_longer_way(
    puts: list[tuple[int, int, bool]], count_max: int, bytes_max: int, before: int
) -> None:
    async def take(is_native: bool) -> tuple[Any, ...]:
        clients = [Client() for _ in range(3)]
        requests: list[Any] = []
        for number, (client, size_bytes, is_told) in enumerate(puts):
            message = {"id": number, "op": "put", "key": "k", "value": bytes(size_bytes)}
            native.split_puts(clients[client], FrameEncoder().encode(message), requests, 1)
            if is_told:
                requests[-1].set_exception(NeuroCacheError("gone"))
        clients[2].is_over = True
        desk = SubmissionDesk(count_max, bytes_max)
        if before and count_max:
            desk.enter_command(asyncio.get_running_loop().create_future(), b"first", 1_000)
        given = requests if is_native else [Stranger(put) for put in requests]
        taken: list[Any] = desk.enter_puts(given, 1_000)
        assert all((put.group is not None) == (put in taken) for put in given)
        counts = (desk.command_count, desk.command_bytes, desk.commands_taken)
        if taken:
            assert taken[0].group.open_count == len(taken)
            taken[len(taken) // 2].set_exception(NeuroCacheError("late"))
        batches = [
            (payloads, [put.number for put in batch])
            for payloads, batch in split_batches(taken, 1_000)
        ]
        desk.close()
        return counts, [put.number for put in taken], batches, [each.told for each in clients]

    assert asyncio.run(take(True)) == asyncio.run(take(False))
