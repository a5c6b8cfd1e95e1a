"""Contract tests of the member transport, run on TCP, TLS and QUIC."""

from __future__ import annotations

import asyncio
import dataclasses
import gc
import socket

import pytest
import uvloop

from neuro.kvstore.replica.interfaces import format_member_address
from neuro.kvstore.transport import DialState, TransportError, quic
from neuro.kvstore.transport.calls import CALLS_MAX
from neuro.raft import Entry, EntryKind, Message
from neuro.raft import messages as kinds
from tests.kvstore.transport.transport_contract import MemorySource, keep_sending
from tests.support.waiting import wait_for

from .conftest import LIMITS, Net

SHORT_IDLE_TIMEOUT = dataclasses.replace(LIMITS, idle_timeout_ms=2_000)


def heartbeat(sender: int, to: int, number: int) -> Message:
    return kinds.Heartbeat(sender, to, 3, number, number)


def append(sender: int, to: int, number: int, size_bytes: int) -> Message:
    entry = Entry(number + 1, 3, EntryKind.COMMAND, bytes(size_bytes))
    return kinds.Append(sender, to, 3, number, 3, (entry,), 0, number)


async def test_the_suite_runs_on_the_loop_of_a_node() -> None:
    assert isinstance(asyncio.get_running_loop(), uvloop.Loop)


async def test_messages_arrive_in_order_and_equal(net: Net) -> None:
    one, _, _, driver = await net.pair()
    sent = [heartbeat(1, 2, number) for number in range(300)]
    for start in range(0, 300, 7):
        one.send(sent[start : start + 7])
    await wait_for(lambda: len(driver.messages) == 300)
    assert driver.messages == sent


async def test_both_directions_work_at_once(net: Net) -> None:
    one, driver_one, two, driver_two = await net.pair()
    one.send([heartbeat(1, 2, 1)])
    two.send([heartbeat(2, 1, 2)])
    await wait_for(lambda: driver_one.messages and driver_two.messages)
    assert driver_one.messages == [heartbeat(2, 1, 2)]
    assert driver_two.messages == [heartbeat(1, 2, 1)]


@pytest.mark.slow
async def test_calls_are_independent_and_recover_from_a_timeout_or_a_flood(net: Net) -> None:
    one, _, two, _ = await net.pair()

    async def echo(peer: int, request: object) -> object:
        return [peer, request] if request else await asyncio.Event().wait()

    assert await one.call(2, "", "no handler", 60) is None
    two.call_handler = echo
    waiting = asyncio.create_task(one.call(2, "", None, 60))
    assert await one.call(2, "", b"a", 60) == [1, b"a"]
    for call in (one.call(2, "", None, 0.01), waiting):
        with pytest.raises(TransportError, match="no reply"):
            await call
    flood = (one.call(2, "", None, 60) for _ in range(CALLS_MAX + 1))
    assert all("busy" in str(e) for e in await asyncio.gather(*flood, return_exceptions=True))
    assert await one.call(2, "", b"b", 60) == [1, b"b"]


async def test_call_after_a_reset_does_not_use_the_connection_to_a_killed_peer(net: Net) -> None:
    one, _ = await net.member(1)
    killed, _ = await net.member(2)
    relay = await net.relay(killed)
    assert await one.call(2, relay.address, "no handler", 60) is None
    restarted, _ = await net.member(2, incarnation=2)

    async def reply(_peer: int, _request: object) -> str:
        return "restarted"

    restarted.call_handler = reply
    # Nothing closes the old connection, as after the kill of a QUIC peer.
    relay.target = restarted.address.host, restarted.address.port
    one.reset_calls(2)
    assert await one.call(2, relay.address, "request", 60) == "restarted"


async def test_canceled_call_ends_its_handler_and_no_other_call(net: Net) -> None:
    one, _, two, _ = await net.pair()
    replies: dict[object, asyncio.Future[object]] = {}

    async def wait(_peer: int, request: object) -> object:
        replies[request] = asyncio.Future()
        return await replies[request]

    two.call_handler = wait
    canceled, kept = (asyncio.create_task(one.call(2, "", name, 60)) for name in "ab")
    await wait_for(lambda: len(replies) == 2)
    canceled.cancel()
    await wait_for(replies["a"].cancelled)
    replies["b"].set_result(7)
    assert await kept == 7


@pytest.mark.slow
async def test_call_behind_a_large_reply_waits_instead_of_closing_the_connection(net: Net) -> None:
    one, _, two, _ = await net.pair()
    is_sending = asyncio.Event()

    async def send_bytes(_peer: int, count: int) -> bytes:
        is_sending.set()
        return bytes(count)

    two.call_handler = send_bytes
    large = asyncio.create_task(one.call(2, "", 8 << 20, 60))
    await is_sending.wait()
    assert await one.call(2, "", 1, 60) == bytes(1)
    assert len(await large) == 8 << 20


async def test_nothing_is_connected_before_there_is_something_to_say(net: Net) -> None:
    one, _, two, driver = await net.pair()
    assert one.peers() == ()
    assert two.stats.channels_accepted == 0
    one.send([heartbeat(1, 2, 1)])
    await wait_for(lambda: driver.messages)
    assert [peer.state for peer in one.peers()] == [DialState.OPEN]
    assert two.stats.channels_accepted == 1


@pytest.mark.slow
async def test_an_append_of_the_largest_entry_arrives(net: Net) -> None:
    one, _, _, driver = await net.pair()
    big = append(1, 2, 7, 8 << 20)
    one.send([big, heartbeat(1, 2, 8)])
    await wait_for(lambda: len(driver.messages) == 2)
    assert driver.messages == [big, heartbeat(1, 2, 8)]


async def test_a_message_that_no_frame_holds_is_dropped_and_reported(net: Net) -> None:
    one, driver_one, _, driver = await net.pair()
    payloads = tuple(bytes(6 << 20) for _ in range(3))
    one.send([kinds.Propose(1, 2, 3, 4, payloads), heartbeat(1, 2, 1)])
    await wait_for(lambda: driver.messages)
    assert driver.messages == [heartbeat(1, 2, 1)]
    assert driver_one.unreachable == [2]


@pytest.mark.slow
async def test_many_small_entries_are_split_over_frames(net: Net) -> None:
    one, _, _, driver = await net.pair()
    sent: list[Message] = []
    for number in range(4):
        start = number * 60_000
        entries = tuple(Entry(start + i + 1, 3, EntryKind.COMMAND, b"") for i in range(60_000))
        sent.append(kinds.Append(1, 2, 3, start, 3, entries, 0, number))
    one.send(sent)
    await wait_for(lambda: len(driver.messages) == 4)
    assert driver.messages == sent


async def test_messages_for_a_dead_peer_are_dropped_and_reported(net: Net) -> None:
    one, driver, two, _ = await net.pair()
    await net.stop(two)
    one.send([heartbeat(1, 2, 1)])
    await wait_for(lambda: driver.unreachable)
    assert set(driver.unreachable) == {2}
    one.send([heartbeat(1, 2, number) for number in range(9)])
    await wait_for(lambda: one.stats.messages_lost >= 10)
    assert one.peers()[0].queue_count <= 9


async def test_messages_for_an_unknown_node_are_dropped_and_reported(net: Net) -> None:
    one, driver, _, _ = await net.pair()
    one.send([heartbeat(1, 9, 1)])
    await wait_for(lambda: driver.unreachable)
    assert driver.unreachable == [9]


async def test_a_peer_that_comes_back_is_found(net: Net) -> None:
    one, driver_one, two, driver_two = await net.pair()
    one.send([heartbeat(1, 2, 1)])
    await wait_for(lambda: driver_two.messages)
    port = two.address.port
    await net.stop(two)
    await keep_sending(one, heartbeat(1, 2, 2), lambda: driver_one.unreachable)
    again, driver = await net.member(2, port=port, incarnation=2)
    assert again.address.port == port

    def arrived() -> bool:
        one.send([heartbeat(1, 2, 3)])
        return bool(driver.messages)

    await wait_for(arrived)
    assert set(driver.messages) == {heartbeat(1, 2, 3)}


async def test_attempts_back_off(net: Net) -> None:
    """A dead peer costs a few attempts, not one for each message."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", 0))
        dead = f"127.0.0.1:{taken.getsockname()[1]}"
        one, driver = await net.member(1)
        opened = 0
        connect = one.channel_factory.open

        async def count(*arguments: object) -> object:
            nonlocal opened
            opened += 1
            if net.is_udp:
                raise ConnectionRefusedError
            return await connect(*arguments)  # type: ignore[arg-type]

        one.channel_factory.open = count  # type: ignore[method-assign,assignment]
        one.set_peers({2: dead})
        loop = asyncio.get_running_loop()
        begin, sent = loop.time(), 0
        while (passed_s := loop.time() - begin) < 0.6 or sent <= 100:
            one.send([heartbeat(1, 2, sent)])
            sent += 1
            await asyncio.sleep(0.001)
    assert 4 <= opened <= 10 + passed_s / (0.5 * LIMITS.backoff_ms_max / 1_000)
    assert driver.unreachable


@pytest.mark.slow
async def test_a_cut_link_fills_a_bounded_queue_and_recovers(net: Net) -> None:
    """When the peer stops reading, memory stays bounded, drops are reported and the link recovers."""
    limits = dataclasses.replace(LIMITS, queue_count_max=16, queue_bytes_max=4 << 20)
    one, driver_one = await net.member(1, limits=limits)
    two, driver_two = await net.member(2)
    relay = await net.relay(two)
    one.set_peers({2: relay.address})
    one.send([heartbeat(1, 2, 0)])
    await wait_for(lambda: driver_two.messages)
    relay.cut()
    number = 0

    def is_full() -> bool:
        nonlocal number
        number += 1
        one.send([append(1, 2, number, 256 << 10)])
        status = one.peers()[0]
        assert status.queue_count <= 16
        assert status.queue_bytes <= 4 << 20
        return bool(driver_one.unreachable)

    await wait_for(is_full)
    assert number < 400
    relay.heal()

    def arrived() -> bool:
        one.send([heartbeat(1, 2, 777_777)])
        return heartbeat(1, 2, 777_777) in driver_two.messages

    await wait_for(arrived)


@pytest.mark.slow
async def test_a_cut_link_is_noticed_when_nothing_is_acknowledged(net: Net) -> None:
    one, driver_one = await net.member(1, limits=SHORT_IDLE_TIMEOUT)
    two, driver_two = await net.member(2)
    relay = await net.relay(two)
    one.set_peers({2: relay.address})
    one.send([heartbeat(1, 2, 0)])
    await wait_for(lambda: driver_two.messages)
    if not net.is_udp:
        # The relay's kernel would acknowledge; a crashed peer's does not.
        relay.break_connections()
    relay.cut()
    await wait_for(lambda: driver_one.unreachable)


@pytest.mark.slow
async def test_a_link_that_is_silent_for_long_stays_open(net: Net) -> None:
    one, driver_one, _, driver_two = await net.pair(SHORT_IDLE_TIMEOUT)
    one.send([heartbeat(1, 2, 1)])
    await wait_for(lambda: driver_two.messages)
    await asyncio.sleep(1.3 * SHORT_IDLE_TIMEOUT.idle_timeout_ms / 1_000)
    assert one.peers()[0].state is DialState.OPEN
    assert driver_one.unreachable == []


async def test_joining_member_responds_to_unknown_peers(net: Net) -> None:
    one, driver_one = await net.member(1)
    two, driver_two = await net.member(2)
    one.set_peers({1: str(one.address), 2: str(two.address)})
    one.send([heartbeat(1, 2, 1)])
    await wait_for(lambda: driver_two.messages)
    two.send([kinds.HeartbeatReply(2, 1, 3, 1)])
    await wait_for(lambda: driver_one.messages)
    assert driver_one.messages == [kinds.HeartbeatReply(2, 1, 3, 1)]


async def test_a_member_that_leaves_the_configuration_is_disconnected(net: Net) -> None:
    one, driver_one, _, driver_two = await net.pair()
    one.send([heartbeat(1, 2, 1)])
    await wait_for(lambda: driver_two.messages)
    one.set_peers({1: str(one.address)})
    assert one.peers() == ()
    one.send([heartbeat(1, 2, 2)])
    await wait_for(lambda: driver_one.unreachable)
    assert driver_two.messages == [heartbeat(1, 2, 1)]


async def test_a_member_that_moves_is_found_at_its_new_address(net: Net) -> None:
    one, _, two, driver_two = await net.pair()
    relay = await net.relay(two)
    one.send([heartbeat(1, 2, 1)])
    await wait_for(lambda: driver_two.messages)
    one.set_peers({2: format_member_address(relay.address, "127.0.0.1:1")})
    one.send([heartbeat(1, 2, 2)])
    await wait_for(lambda: len(driver_two.messages) == 2)
    assert relay.passed_bytes > 0


async def test_a_later_incarnation_replaces_the_earlier_one(net: Net) -> None:
    old, driver_old = await net.member(1, incarnation=3)
    new, _ = await net.member(1, incarnation=4)
    two, driver_two = await net.member(2)
    for sender in (old, new):
        sender.set_peers({2: str(two.address)})
    old.send([heartbeat(1, 2, 1)])
    await wait_for(lambda: driver_two.messages)
    new.send([heartbeat(1, 2, 2)])
    await wait_for(lambda: len(driver_two.messages) == 2)
    await wait_for(lambda: driver_old.unreachable)
    old.send([heartbeat(1, 2, 3)])
    await keep_sending(old, heartbeat(1, 2, 3), lambda: len(driver_old.unreachable) >= 2)
    assert driver_two.messages == [heartbeat(1, 2, 1), heartbeat(1, 2, 2)]


async def test_an_earlier_incarnation_is_heard_once_the_later_one_is_long_gone(net: Net) -> None:
    """The later incarnation may have come from a wall clock that was ahead."""
    limits = dataclasses.replace(LIMITS, incarnation_memory_ms=100)
    two, driver_two = await net.member(2, limits=limits)
    for incarnation in (2**62, 3):
        driver_two.messages.clear()
        one, _ = await net.member(1, incarnation=incarnation)
        one.set_peers({2: str(two.address)})
        await keep_sending(one, heartbeat(1, 2, 1), lambda: driver_two.messages)
        await net.stop(one)


async def test_a_member_is_accepted_again_after_a_process_with_its_id_has_left(net: Net) -> None:
    two, driver_two = await net.member(2, limits=dataclasses.replace(LIMITS, incarnation_hold_ms=0))
    member, driver = await net.member(1, incarnation=3)
    stranger, _ = await net.member(1, incarnation=2**62)
    for sender in (member, stranger):
        sender.set_peers({2: str(two.address)})
    await keep_sending(stranger, heartbeat(1, 2, 1), lambda: driver_two.messages)
    await keep_sending(member, heartbeat(1, 2, 2), lambda: driver.unreachable)
    await net.stop(stranger)
    message = heartbeat(1, 2, 3)
    await keep_sending(member, message, lambda: message in driver_two.messages)
    assert driver_two.restarted == [1]


async def test_another_cluster_is_rejected(net: Net) -> None:
    one, driver_one = await net.member(1, cluster_id="beef")
    two, driver_two = await net.member(2)
    one.set_peers({2: str(two.address)})
    one.send([heartbeat(1, 2, 1)])
    await wait_for(lambda: driver_one.unreachable)
    assert driver_two.messages == []


async def test_a_node_at_anothers_address_is_rejected(net: Net) -> None:
    one, driver_one = await net.member(1)
    two, driver_two = await net.member(2)
    one.set_peers({3: str(two.address)})
    one.send([heartbeat(1, 3, 1)])
    await wait_for(lambda: driver_one.unreachable)
    assert driver_two.messages == []


async def test_a_message_in_anothers_name_ends_the_channel(net: Net) -> None:
    one, driver_one, _, driver_two = await net.pair()
    one.send([heartbeat(1, 2, 1)])
    await wait_for(lambda: driver_two.messages)
    one.send([heartbeat(4, 2, 2)])
    await wait_for(lambda: driver_one.unreachable)
    assert driver_two.messages == [heartbeat(1, 2, 1)]


async def test_snapshot_message_without_data_is_not_accepted(net: Net) -> None:
    one, driver_one, _, driver_two = await net.pair()
    one.send([MemorySource(1, 2, b"x").offer.message])
    await wait_for(lambda: driver_one.unreachable)
    assert driver_two.messages == []
    assert driver_two.offers == []


async def test_exit_after_isolation_is_harmless_and_leaves_nothing(net: Net) -> None:
    one, driver, two, _ = await net.pair()
    one.send([heartbeat(1, 2, 1)])
    await one.isolate()
    await net.stop(one)
    one.send([heartbeat(1, 2, 2)])
    await asyncio.sleep(0)
    assert one.peers() == ()
    await net.stop(two)
    assert driver.messages == []


@pytest.mark.slow
@pytest.mark.parametrize("size_bytes", [0, 1, (64 << 10) - 1, 64 << 10, (3 << 20) + 17])
async def test_a_snapshot_arrives_whole(net: Net, size_bytes: int) -> None:
    one, driver_one, _, driver_two = await net.pair()
    data = bytes(number % 251 for number in range(1 << 12)) * (size_bytes // (1 << 12) + 1)
    source = MemorySource(1, 2, data[:size_bytes])
    one.send_snapshot(source)
    await wait_for(lambda: driver_one.reports, deadline_s=120)
    assert driver_one.reports == [(2, True)]
    assert driver_two.finished == [data[:size_bytes]]
    assert driver_two.offers == [source.offer]
    assert source.is_closed
    assert driver_two.messages == []


@pytest.mark.slow
async def test_messages_overtake_a_snapshot(net: Net) -> None:
    one, driver_one, _, driver_two = await net.pair()
    one.send([heartbeat(1, 2, 0)])
    await wait_for(lambda: driver_two.messages)
    seen: list[int] = []
    driver_two.part_is_done = lambda _: seen.append(len(driver_two.messages))
    one.send_snapshot(MemorySource(1, 2, bytes(8 << 20)))
    await wait_for(lambda: len(seen) >= 2)
    one.send([heartbeat(1, 2, 1)])
    await wait_for(lambda: driver_one.reports, deadline_s=120)
    assert driver_one.reports == [(2, True)]
    assert seen[0] < seen[-1]


@pytest.mark.slow
async def test_a_broken_transfer_goes_on_where_it_stopped(net: Net) -> None:
    # Over QUIC, only this timeout reveals the cut.
    one, driver_one = await net.member(1, limits=SHORT_IDLE_TIMEOUT if net.is_udp else LIMITS)
    two, driver_two = await net.member(2)
    relay = await net.relay(two)
    one.set_peers({2: relay.address})
    data = bytes(range(256)) * (4 << 12)

    def cut_in_the_middle(held: int) -> None:
        if held >= len(data) // 3 and not relay.is_cut and not driver_one.reports:
            relay.cut()
            relay.break_connections()

    driver_two.part_is_done = cut_in_the_middle
    one.send_snapshot(MemorySource(1, 2, data))
    await wait_for(lambda: driver_one.reports)
    assert driver_one.reports == [(2, False)]
    relay.heal()
    while driver_one.reports[-1] != (2, True):
        # The core offers it again; how often depends on how long the carrier was cut off.
        assert len(driver_one.reports) < 5
        count = len(driver_one.reports)
        one.send_snapshot(MemorySource(1, 2, data))
        await wait_for(lambda: len(driver_one.reports) > count)  # noqa: B023 (read before it moves)
    assert driver_two.finished == [data]
    assert driver_two.begun_at[0] == 0
    assert driver_two.begun_at[-1] >= len(data) // 3


async def test_a_snapshot_that_is_not_wanted_is_reported_failed(net: Net) -> None:
    one, driver_one, _, driver_two = await net.pair()
    driver_two.wants_snapshots = False
    source = MemorySource(1, 2, bytes(1 << 20))
    one.send_snapshot(source)
    await wait_for(lambda: driver_one.reports)
    assert driver_one.reports == [(2, False)]
    assert source.is_closed


@pytest.mark.slow
async def test_a_snapshot_that_is_corrupt_is_reported_failed(net: Net) -> None:
    one, driver_one, _, driver_two = await net.pair()
    driver_two.accepts_snapshots = False
    one.send_snapshot(MemorySource(1, 2, bytes(1 << 20)))
    await wait_for(lambda: driver_one.reports)
    assert driver_one.reports == [(2, False)]
    assert driver_two.finished == []


async def test_a_file_that_ends_early_is_reported_failed(net: Net) -> None:
    one, driver_one, _, driver_two = await net.pair()
    one.send_snapshot(MemorySource(1, 2, bytes(1_000), says_size=2_000))
    await wait_for(lambda: driver_one.reports)
    assert driver_one.reports == [(2, False)]
    assert driver_two.finished == []


async def test_a_snapshot_for_a_dead_peer_is_reported_failed(net: Net) -> None:
    one, driver_one, two, _ = await net.pair()
    await net.stop(two)
    one.send_snapshot(MemorySource(1, 2, bytes(1_000)))
    one.send_snapshot(MemorySource(1, 9, bytes(1_000)))
    await wait_for(lambda: len(driver_one.reports) == 2)
    assert sorted(driver_one.reports) == [(2, False), (9, False)]


@pytest.mark.slow
async def test_the_same_snapshot_twice_is_one_transfer(net: Net) -> None:
    one, driver_one, _, driver_two = await net.pair()
    first, second = (MemorySource(1, 2, bytes(1 << 20)) for _ in range(2))
    one.send_snapshot(first)
    one.send_snapshot(second)
    assert second.is_closed
    await wait_for(lambda: driver_one.reports)
    assert driver_one.reports == [(2, True)]
    assert len(driver_two.finished) == 1


@pytest.mark.slow
async def test_a_snapshot_of_a_later_term_goes_on_where_the_other_was(net: Net) -> None:
    """The leader was reelected, and the receiver would reject an offer from the older term."""
    one, driver_one, _, driver_two = await net.pair()
    data = bytes(4 << 20)

    def elect_again(held: int) -> None:
        if held >= len(data) // 2 and len(driver_two.begun_at) == 1:
            driver_two.part_is_done = None
            one.send_snapshot(MemorySource(1, 2, data, term=5))

    driver_two.part_is_done = elect_again
    one.send_snapshot(MemorySource(1, 2, data))
    await wait_for(lambda: driver_one.reports)
    assert driver_one.reports == [(2, True)]
    assert driver_two.finished == [data]
    assert driver_two.begun_at[1] >= len(data) // 2


async def test_a_newer_snapshot_takes_the_place_of_an_older(net: Net) -> None:
    one, driver_one, _, driver_two = await net.pair()
    first, second = MemorySource(1, 2, bytes(4 << 20)), MemorySource(1, 2, b"newer")
    one.send_snapshot(first)
    one.send_snapshot(second)
    await wait_for(lambda: driver_one.reports)
    assert driver_one.reports == [(2, True)]
    assert driver_two.finished == [b"newer"]
    assert first.is_closed


@pytest.mark.parametrize("net", ["quic"], indirect=True)
async def test_garbage_collection_is_not_charged_to_a_handshake(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, driver_one, _, driver_two = await net.pair()
    # Only collections take time, and they are frequent.
    monkeypatch.setattr(quic, "thread_time", lambda: gc.get_stats()[0]["collections"])
    thresholds = gc.get_threshold()
    gc.set_threshold(10, 1 << 30)
    try:
        one.send([heartbeat(1, 2, 1)])
        await wait_for(lambda: driver_two.messages or driver_one.unreachable)
    finally:
        gc.set_threshold(*thresholds)
    assert driver_two.messages
