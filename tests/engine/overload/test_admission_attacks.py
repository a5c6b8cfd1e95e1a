"""Attempts to make a node shed other clients, or to jump the admission queue."""

from __future__ import annotations

import asyncio
import gc
import weakref

import pytest

from neuro.engine.access_log_feed import RECORD
from neuro.origins import fair_queue
from neuro.overload.client_history import (
    DAY_S,
    HOLDERS_MAX,
    RECORDS_MAX,
    REMEMBERED_MAX,
    RETRY_AFTER_S,
    ClientHistory,
    QueueCookies,
)
from tests.engine.overload.overloaded_edge import BROWSER, PAGE, OverloadedSite
from tests.support.edge import poll_until
from tests.support.manual_clock import ManualClock
from tests.support.scripted_origin import OriginRequest


async def is_served_at_once(site: OverloadedSite) -> bool:
    count, person = site.controller.limiter.waiting_count, site.browse(b"/page")
    await poll_until(lambda: site.controller.limiter.waiting_count > count or person.done())
    return person.done() and person.result().status == 200


async def test_collapse_leader_cannot_get_others_shed(site: OverloadedSite) -> None:
    regular = await site.make_returning_client("192.0.2.1")
    await site.fill()
    crawler = await site.wait_until_queued(site.browse(b"/cached?same"))
    person = site.browse(b"/cached?same", client=regular)
    await poll_until(lambda: site.controller.counts.returning == 1)
    site.clock.pass_s(1)
    assert (await crawler).body == PAGE
    await poll_until(lambda: site.controller.limiter.waiting_count == 1 or person.done())
    await site.serve_all(person)
    assert person.result().get(b"set-cookie") is None


async def test_shed_request_is_freed_without_garbage_collection(site: OverloadedSite) -> None:
    await site.fill()
    crawler = await site.wait_until_queued(site.browse(b"/page"))
    (queue,) = site.controller._queues
    (future,) = [weakref.ref(waiter.granted) for waiter in queue._waiters()]
    gc.disable()
    try:
        site.clock.pass_s(1)
        assert (await crawler).body == PAGE
        assert future() is None
    finally:
        gc.enable()


async def test_collapse_leader_does_not_lower_the_priority_of_waiters(site: OverloadedSite) -> None:
    regular = await site.make_returning_client("192.0.2.1")
    await site.fill()
    others = [
        await site.wait_until_queued(site.start_request(b"/page?%d" % index)) for index in range(3)
    ]
    crawler = await site.wait_until_queued(site.start_request(b"/cached?same"))
    person = site.browse(b"/cached?same", client=regular)
    await poll_until(
        lambda: site.controller.counts.returning == 1 and not site.controller._inherited
    )
    assert await site.serve_all(crawler, person, *others) == [b"same", b"0", b"1", b"2"]


async def test_forged_sessions_get_at_most_a_quarter_of_the_slots_first(
    site: OverloadedSite,
) -> None:
    regular = await site.make_returning_client("192.0.2.1")
    await site.fill()
    for index in range(4):
        await site.wait_until_queued(
            site.browse(b"/hold?login%d" % index, b"Authorization: invalid")
        )
    person = await site.wait_until_queued(site.browse(b"/page?person", client=regular))
    for index in range(2):
        site.held[index].set()
        await poll_until(lambda index=index: len(site.held) == 9 + index)  # type: ignore[misc]
    assert (await site.serve_all(person))[0] == b"person"


@pytest.mark.parametrize("client", ["192.0.2.1", "2001:db8:0:{}::1"])
async def test_flooding_returning_client_does_not_lock_out_new_clients(
    site: OverloadedSite, client: str
) -> None:
    clients = [await site.make_returning_client(client.format(index)) for index in range(8)]
    site.overload()
    for each in clients:
        await site.hold(1, each)
    for index in range(30):
        await site.wait_until_queued(
            site.start_request(b"/hold?more%d" % index, client=clients[index % 8])
        )
    # Other clients, which need not wait for the flooder.
    await site.hold(site.controller.limiter.limit - 1)
    person = await site.wait_until_queued(site.browse(b"/page?person"))
    assert (await site.serve_all(person))[0] == b"person"


@pytest.mark.parametrize("count", [1, 4, 7])
async def test_few_addresses_holding_all_slots_get_no_one_shed(
    site: OverloadedSite, count: int
) -> None:
    """Their URLs are expensive, but the origin may still have capacity."""
    site.overload()
    slots = site.controller.limiter.limit
    for index in range(slots):
        await site.hold(1, f"192.0.2.{index % count}")
    await site.wait_until_queued(site.start_request(b"/hold?more", client="192.0.2.0"))
    assert await is_served_at_once(site)
    await site.hold(slots - count)
    assert (
        await site.response_after(site.browse(b"/page"), 1)
    ).body == PAGE  # Now it is a real surge.
    site.held[0].set()  # Requests beyond the limit do not block a free slot.
    await poll_until(lambda: site.origin.counts[b"/hold?more"] == 1)


@pytest.mark.parametrize("by_engine", [True, False])
async def test_client_that_triggers_overload_gets_no_one_shed(
    site: OverloadedSite, by_engine: bool
) -> None:
    if not by_engine:
        site.queue_all_requests()
    await site.start_request(b"/page")
    await site.hold(20, "192.0.2.1")
    site.overload()
    assert await is_served_at_once(site)
    assert site.controller.is_full


async def request_expensive_pages(
    site: OverloadedSite, target: str, client: str, first: int
) -> None:
    """Send 40 requests and wait until each is at the origin or queued."""
    limiter = site.controller.limiter
    known = len(site.held) + limiter.waiting_count
    for index in range(first, first + 40):
        site.start_request(target.format(index).encode(), client=client.format(index % 40, index))
    await poll_until(lambda: len(site.held) + limiter.waiting_count == known + 40)


async def trigger_overload(site: OverloadedSite, target: str, client: str) -> None:
    """Trigger overload protection with a URL that always takes 3 s, then repeat the requests."""
    site.queue_all_requests()
    site.controller.limiter.baseline_latency_s = 0.2
    first = site.start_request(b"/hold")  # From here on, requests are not collapsed.
    await poll_until(lambda: bool(site.held))
    site.held[0].set()
    await first
    await request_expensive_pages(site, target, client, 0)
    site.clock.pass_s(3)
    for event in site.held:
        event.set()
    await asyncio.gather(*site.tasks)
    await request_expensive_pages(site, target, client, 40)


@pytest.mark.parametrize(
    ("target", "client"),
    [("/hold", "192.0.2.{0}"), ("/hold?{}", "192.0.2.{0}"), ("/hold", "192.0.2.{1}")],
)
async def test_burst_on_an_expensive_url_sheds_no_other_clients(
    site: OverloadedSite, target: str, client: str
) -> None:
    await trigger_overload(site, target, client)
    assert await is_served_at_once(site)
    await site.hold(site.controller.limiter.limit)
    assert (await site.browse(b"/page")).body == PAGE  # Other requests accumulate too.


@pytest.mark.parametrize(("took_s", "has_grown"), [(0.2, True), (1.0, False)])
async def test_limit_follows_the_latency_of_other_clients(
    site: OverloadedSite, took_s: float, has_grown: bool
) -> None:
    await trigger_overload(site, "/hold?{}", "192.0.2.{0}")
    limiter = site.controller.limiter
    slots, known = limiter.limit, len(site.held)
    people = [site.browse(b"/hold?person%d" % index) for index in range(3)]
    await poll_until(lambda: len(site.held) == known + 3 and limiter._was_full)
    site.clock.pass_s(took_s)
    for event in site.held[known:]:
        event.set()
    await asyncio.gather(*people)
    site.clock.pass_s(7)
    limiter.record_latency(20 * 3.0, 20)  # the rest of a round
    assert (limiter.limit > slots, limiter.is_slow_for_all) == (has_grown, not has_grown)


async def test_cancelling_client_gets_no_other_client_or_url_shed(
    site: OverloadedSite,
) -> None:
    async def take_all_slots() -> None:
        known = len(site.held)
        for index in range(slots):
            site.start_request(b"/hold", b"Authorization: invalid", client=f"192.0.2.{index}")
        await poll_until(lambda: len(site.held) == known + slots)

    site.overload()
    slots = site.controller.limiter.limit
    await take_all_slots()
    for task in site.tasks:
        task.cancel()
    site.clock.pass_s(1)
    await poll_until(lambda: not site.controller.limiter.in_flight)
    await take_all_slots()
    site.browse(b"/hold")
    await poll_until(lambda: len(site.held) + site.controller.limiter.waiting_count > 2 * slots)
    assert not site.controller.limiter.waiting_count


async def test_one_client_cannot_fill_the_queue(
    site: OverloadedSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fair_queue, "WAITING_MAX", 8)
    await site.fill()
    flood = [site.start_request(b"/page?%d" % index, client="192.0.2.1") for index in range(8)]
    limiter = site.controller.limiter
    await poll_until(lambda: limiter.waiting_count + sum(task.done() for task in flood) == 8)
    limiter.responses_per_s = 100
    await site.serve_all(await site.wait_until_queued(site.browse(b"/page?person")))


async def test_shared_queue_cookie_gives_no_priority(site: OverloadedSite) -> None:
    """Like crawlers that share one cookie jar across all their addresses."""
    await site.fill()
    cookie = b"Cookie: " + await site.fetch_queue_cookie()
    site.clock.pass_s(RETRY_AFTER_S)
    pending = [
        await site.wait_until_queued(site.start_request(b"/page?%d" % index, cookie))
        for index in range(HOLDERS_MAX)
    ]
    program = await site.wait_until_queued(site.start_request(b"/page?program"))
    late = await site.wait_until_queued(site.start_request(b"/page?late", cookie))
    assert (await site.serve_all(*pending, program, late))[-2:] == [b"program", b"late"]
    await site.hold(1)
    reply = await site.response_after(site.browse(b"/page", cookie), 1)
    assert reply.get(b"set-cookie") is not None  # A client that changes address starts over.


async def test_full_queue_admits_a_higher_priority_request(
    site: OverloadedSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fair_queue, "WAITING_MAX", 3)
    regular = await site.make_returning_client("192.0.2.1")
    await site.fill()
    crawlers = [
        await site.wait_until_queued(site.start_request(b"/page?%d" % index)) for index in range(3)
    ]
    person = site.browse(b"/page?person", client=regular)
    assert (await crawlers[-1]).status == 503
    assert await site.serve_all(person, *crawlers[:2]) == [b"person", b"0", b"1"]


@pytest.mark.parametrize("method", [b"DELETE", b"POST"])
async def test_cancelled_request_holds_its_slot_while_the_origin_works(
    site: OverloadedSite, method: bytes
) -> None:
    site.overload()
    for index in range(site.controller.limiter.limit):
        site.start_request(b"/hold?%d" % index, method=method)
    await poll_until(lambda: len(site.held) == site.controller.limiter.limit)
    for task in site.tasks:
        task.cancel()
    await poll_until(
        lambda: not site.edge.service.upstream_stats()[site.origin.url]["connections_open"]
    )
    assert (await site.response_after(site.start_request(b"/page"), 1)).status == 200


async def test_request_that_left_the_queue_never_reaches_the_origin(site: OverloadedSite) -> None:
    await site.fill()
    (await site.wait_until_queued(site.start_request(b"/cached?left"))).cancel()
    await poll_until(lambda: not site.controller.limiter.waiting_count)
    assert await site.serve_all(await site.wait_until_queued(site.browse(b"/page?new"))) == [b"new"]


async def test_long_polls_release_their_slots(site: OverloadedSite) -> None:
    await site.fill()
    assert (
        await site.response_after(site.start_request(b"/page"), site.controller.limiter.lease_s)
    ).status == 200


async def test_slow_uploads_hold_no_slot_and_do_not_skew_latency(site: OverloadedSite) -> None:
    @site.origin.on(b"/up")
    async def take(request: OriginRequest) -> None:
        await request.respond(b"%d" % len(await request.read_body()))

    site.controller.limiter.baseline_latency_s = 0.2
    clients = [await site.edge.connect() for _ in range(30)]
    for client in clients:
        client.send(b"POST", b"/up", [b"Content-Length: 100001"])
        client.writer.write(b"x" * 100_000)
    await poll_until(lambda: site.origin.counts[b"/up"] == len(clients))
    site.clock.pass_s(0.9)
    for client in clients[:10]:
        client.writer.write(b"x")
        assert (await client.read()).status == 200
    assert not site.controller.limiter.is_overloaded
    site.overload()
    assert (await site.browse(b"/page")).status == 200
    for client in clients:
        client.close()


async def test_slow_readers_hold_no_slot_and_are_not_disconnected(site: OverloadedSite) -> None:
    end = asyncio.Event()

    @site.origin.on(b"/long")
    async def give(request: OriginRequest) -> None:
        await request.send(
            b"HTTP/1.1 200 OK\r\nCache-Control: no-store\r\nContent-Length: 2\r\n\r\na"
        )
        await end.wait()
        await request.send(b"b")

    site.overload()
    readers = [
        site.start_request(b"/long?%d" % index)
        for index in range(2 * site.controller.limiter.limit)
    ]
    await poll_until(lambda: len(site.origin.requests) == len(readers))
    await site.hold(site.controller.limiter.limit)
    await site.wait_until_queued(site.start_request(b"/page"))
    (pool,) = site.edge.service._pools.values()
    assert not pool.slots.queue.is_scarce  # Otherwise, slow readers would be preempted.
    end.set()
    assert {reply.body for reply in await asyncio.gather(*readers)} == {b"ab"}


async def test_early_retries_forged_cookies_and_detours_give_no_priority(
    site: OverloadedSite,
) -> None:
    await site.fill()
    ticket = await site.fetch_queue_cookie("192.0.2.1")
    older = ticket.replace(
        ticket.partition(b"=")[2][:8], b"%x" % (site.clock.wall_ms() - 9_000 >> 12)
    )
    cheats = [
        await site.wait_until_queued(
            site.browse(b"/page?1", b"Cookie: " + ticket, client="192.0.2.1")
        ),
        await site.wait_until_queued(site.browse(b"/page?2", b"Cookie: " + older)),
        await site.wait_until_queued(site.start_request(b"/.well-known/../page", *BROWSER)),
    ]
    site.clock.pass_s(1)
    replies = await asyncio.gather(*cheats)
    assert [reply.body for reply in replies] == [PAGE] * 3
    assert replies[0].get(b"set-cookie") is None  # A reload does not reset the queue position.


async def test_waiting_page_cannot_redirect_to_another_host(site: OverloadedSite) -> None:
    await site.fill()
    reply = await site.response_after(site.browse(b"//evil.example?a=//b"), 1)
    assert reply.get(b"refresh") == b"3; url=./evil.example?a=//b&neurocache_retry"


def test_queue_cookie_is_valid_for_a_day_on_nodes_with_its_key() -> None:
    clock = ManualClock()
    here, there, outsider = QueueCookies(clock), QueueCookies(clock), QueueCookies(clock)
    here.set_keys([b"old"])
    there.set_keys([b"new", b"old"])
    ticket = here.make()
    clock.advance_ms(1_000 * DAY_S)
    assert (there.find_age_s(ticket), outsider.find_age_s(ticket)) == (DAY_S, None)
    clock.advance_ms(1)
    assert there.find_age_s(ticket) is None


@pytest.mark.slow
def test_surge_neither_creates_nor_evicts_returning_clients() -> None:
    def respond(*clients: int, is_quiet: bool) -> None:
        records = b"".join(RECORD.pack(0, b"", each, 0, 0, 0, 200, 0, 0, 0) for each in clients)
        visitors.record_responses(records, is_normal_load=is_quiet)

    visitors = ClientHistory(lambda key: (key[3], 0), ManualClock())
    respond(1, 1, 1, is_quiet=True)
    respond(2, 2, 2, is_quiet=False)
    for first in range(256, 256 + 2 * REMEMBERED_MAX, RECORDS_MAX):
        respond(*range(first, first + RECORDS_MAX), is_quiet=True)
    assert (visitors.is_returning("10.0.0.1"), visitors.is_returning("10.0.0.2")) == (True, False)
