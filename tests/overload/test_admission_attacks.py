"""Attempts to make a node shed other clients, or to jump the admission queue."""

from __future__ import annotations

import asyncio

import pytest

from neuro.engine.access_events import RECORD
from neuro.overload.client_history import (
    DAY_S,
    HOLDERS_MAX,
    LATER_S,
    RECORDS_MAX,
    REMEMBERED_MAX,
    Tickets,
    Visitors,
)
from neuro.overload.waiting_page import PAGE
from neuro.upstream import fair_queue
from tests.manual_clock import ManualClock
from tests.nodes.edge import OriginRequest, poll_until
from tests.overload.overloaded_edge import BROWSER, Crowded


async def is_served_at_once(site: Crowded) -> bool:
    count, person = site.line.strain.waiting_count, site.browse(b"/page")
    await poll_until(lambda: site.line.strain.waiting_count > count or person.done())
    return person.done() and person.result().status == 200


async def test_who_asks_first_for_a_page_does_not_get_others_sent_away(site: Crowded) -> None:
    regular = await site.make_regular("192.0.2.1")
    await site.fill()
    crawler = await site.line_up(site.browse(b"/cached?same"))
    person = site.browse(b"/cached?same", client=regular)
    await poll_until(lambda: site.line.counts.returning == 1)
    site.clock.pass_s(1)
    assert (await crawler).body == PAGE
    await poll_until(lambda: site.line.strain.waiting_count == 1 or person.done())
    await site.serve_all(person)
    assert person.result().get(b"set-cookie") is None


async def test_who_asks_first_for_a_page_does_not_hold_others_at_his_rank(site: Crowded) -> None:
    regular = await site.make_regular("192.0.2.1")
    await site.fill()
    others = [await site.line_up(site.ask(b"/page?%d" % index)) for index in range(3)]
    crawler = await site.line_up(site.ask(b"/cached?same"))
    person = site.browse(b"/cached?same", client=regular)
    await poll_until(lambda: site.line.counts.returning == 1 and not site.line._loans)
    assert await site.serve_all(crawler, person, *others) == [b"same", b"0", b"1", b"2"]


async def test_made_up_logins_get_a_quarter_of_the_places_before_others(site: Crowded) -> None:
    regular = await site.make_regular("192.0.2.1")
    await site.fill()
    for index in range(4):
        await site.line_up(site.browse(b"/hold?login%d" % index, b"Authorization: invalid"))
    person = await site.line_up(site.browse(b"/page?person", client=regular))
    for index in range(2):
        site.held[index].set()
        await poll_until(lambda index=index: len(site.held) == 9 + index)  # type: ignore[misc]
    assert (await site.serve_all(person))[0] == b"person"


@pytest.mark.parametrize("client", ["192.0.2.1", "2001:db8:0:{}::1"])
async def test_a_regular_who_floods_does_not_keep_a_new_visitor_out(
    site: Crowded, client: str
) -> None:
    clients = [await site.make_regular(client.format(index)) for index in range(8)]
    site.suffer()
    for each in clients:
        await site.hold(1, each)
    for index in range(30):
        await site.line_up(site.ask(b"/hold?more%d" % index, client=clients[index % 8]))
    # Other clients, which need not wait for the flooder.
    await site.hold(site.line.strain.places - 1)
    person = await site.line_up(site.browse(b"/page?person"))
    assert (await site.serve_all(person))[0] == b"person"


@pytest.mark.parametrize("count", [1, 4, 7])
async def test_a_few_addresses_that_hold_all_places_get_nobody_sent_away(
    site: Crowded, count: int
) -> None:
    """Their URLs are expensive, but the origin may still have capacity."""
    site.suffer()
    places = site.line.strain.places
    for index in range(places):
        await site.hold(1, f"192.0.2.{index % count}")
    await site.line_up(site.ask(b"/hold?more", client="192.0.2.0"))
    assert await is_served_at_once(site)
    await site.hold(places - count)
    assert (await site.outwait(site.browse(b"/page"), 1)).body == PAGE  # Now it is a real surge.
    site.held[0].set()  # Requests beyond the limit do not block a free slot.
    await poll_until(lambda: site.origin.counts[b"/hold?more"] == 1)


@pytest.mark.parametrize("by_engine", [True, False])
async def test_who_brings_the_line_about_gets_nobody_sent_away(
    site: Crowded, by_engine: bool
) -> None:
    if not by_engine:
        site.leave_to_python()
    await site.ask(b"/page")
    await site.hold(20, "192.0.2.1")
    site.suffer()
    assert await is_served_at_once(site)
    assert site.line.is_full


async def ask_for_dear_pages(site: Crowded, target: str, client: str, first: int) -> None:
    """Send 40 requests and wait until each is at the origin or queued."""
    strain = site.line.strain
    known = len(site.held) + strain.waiting_count
    for index in range(first, first + 40):
        site.ask(target.format(index).encode(), client=client.format(index % 40, index))
    await poll_until(lambda: len(site.held) + strain.waiting_count == known + 40)


async def bring_line_about(site: Crowded, target: str, client: str) -> None:
    """Trigger overload protection with a URL that always takes 3 s, then repeat the requests."""
    site.leave_to_python()  # The engine's clock cannot be frozen.
    site.line.strain.quiet_s = 0.2
    first = site.ask(b"/hold")  # From here on, requests are not collapsed.
    await poll_until(lambda: bool(site.held))
    site.held[0].set()
    await first
    await ask_for_dear_pages(site, target, client, 0)
    site.clock.pass_s(3)
    for event in site.held:
        event.set()
    await asyncio.gather(*site.tasks)
    await ask_for_dear_pages(site, target, client, 40)


@pytest.mark.parametrize(
    ("target", "client"),
    [("/hold", "192.0.2.{0}"), ("/hold?{}", "192.0.2.{0}"), ("/hold", "192.0.2.{1}")],
)
async def test_a_crowd_at_a_dear_page_gets_nobody_else_sent_away(
    site: Crowded, target: str, client: str
) -> None:
    await bring_line_about(site, target, client)
    assert await is_served_at_once(site)
    await site.hold(site.line.strain.places)
    assert (await site.browse(b"/page")).body == PAGE  # Other requests accumulate too.


@pytest.mark.parametrize(("took_s", "has_grown"), [(0.2, True), (1.0, False)])
async def test_places_follow_what_the_pages_of_others_take(
    site: Crowded, took_s: float, has_grown: bool
) -> None:
    await bring_line_about(site, "/hold?{}", "192.0.2.{0}")
    strain = site.line.strain
    places, known = strain.places, len(site.held)
    people = [site.browse(b"/hold?person%d" % index) for index in range(3)]
    await poll_until(lambda: len(site.held) == known + 3 and strain._was_full)
    site.clock.pass_s(took_s)
    for event in site.held[known:]:
        event.set()
    await asyncio.gather(*people)
    site.clock.pass_s(7)
    strain.note(20 * 3.0, 20)  # the rest of a round
    assert (strain.places > places, strain.is_slow_for_all) == (has_grown, not has_grown)


async def test_who_takes_requests_back_gets_neither_others_nor_their_page_sent_away(
    site: Crowded,
) -> None:
    async def take_all_places() -> None:
        known = len(site.held)
        for index in range(places):
            site.ask(b"/hold", b"Authorization: invalid", client=f"192.0.2.{index}")
        await poll_until(lambda: len(site.held) == known + places)

    site.suffer()
    places = site.line.strain.places
    await take_all_places()
    for task in site.tasks:
        task.cancel()
    site.clock.pass_s(1)
    await poll_until(lambda: not site.line.strain.in_flight)
    await take_all_places()
    site.browse(b"/hold")
    await poll_until(lambda: len(site.held) + site.line.strain.waiting_count > 2 * places)
    assert not site.line.strain.waiting_count


async def test_one_client_does_not_fill_the_line(
    site: Crowded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fair_queue, "WAITING_MAX", 8)
    await site.fill()
    flood = [site.ask(b"/page?%d" % index, client="192.0.2.1") for index in range(8)]
    strain = site.line.strain
    await poll_until(lambda: strain.waiting_count + sum(task.done() for task in flood) == 8)
    strain.answers_per_s = 100
    await site.serve_all(await site.line_up(site.browse(b"/page?person")))


async def test_a_ticket_that_is_handed_round_gets_nobody_ahead(site: Crowded) -> None:
    """Like crawlers that share one cookie jar across all their addresses."""
    await site.fill()
    cookie = b"Cookie: " + await site.fetch_ticket()
    site.clock.pass_s(LATER_S)
    asking = [
        await site.line_up(site.ask(b"/page?%d" % index, cookie)) for index in range(HOLDERS_MAX)
    ]
    program = await site.line_up(site.ask(b"/page?program"))
    late = await site.line_up(site.ask(b"/page?late", cookie))
    assert (await site.serve_all(*asking, program, late))[-2:] == [b"program", b"late"]
    await site.hold(1)
    reply = await site.outwait(site.browse(b"/page", cookie), 1)
    assert reply.get(b"set-cookie") is not None  # A client that changes address starts over.


async def test_a_line_that_is_full_of_others_has_room_for_who_stands_better(
    site: Crowded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fair_queue, "WAITING_MAX", 3)
    regular = await site.make_regular("192.0.2.1")
    await site.fill()
    crawlers = [await site.line_up(site.ask(b"/page?%d" % index)) for index in range(3)]
    person = site.browse(b"/page?person", client=regular)
    assert (await crawlers[-1]).status == 503
    assert await site.serve_all(person, *crawlers[:2]) == [b"person", b"0", b"1"]


@pytest.mark.parametrize("method", [b"DELETE", b"POST"])
async def test_a_request_that_is_taken_back_keeps_its_place_while_the_origin_works(
    site: Crowded, method: bytes
) -> None:
    site.suffer()
    for index in range(site.line.strain.places):
        site.ask(b"/hold?%d" % index, method=method)
    await poll_until(lambda: len(site.held) == site.line.strain.places)
    for task in site.tasks:
        task.cancel()
    await poll_until(
        lambda: not site.edge.service.upstream_stats()[site.origin.url]["connections_open"]
    )
    assert (await site.outwait(site.ask(b"/page"), 1)).status == 200


async def test_who_has_left_the_line_never_reaches_the_origin(site: Crowded) -> None:
    await site.fill()
    (await site.line_up(site.ask(b"/cached?left"))).cancel()
    await poll_until(lambda: not site.line.strain.waiting_count)
    assert await site.serve_all(await site.line_up(site.browse(b"/page?new"))) == [b"new"]


async def test_long_polls_hold_no_place_for_long(site: Crowded) -> None:
    await site.fill()
    assert (await site.outwait(site.ask(b"/page"), site.line.strain.lease_s)).status == 200


async def test_slow_uploads_hold_no_place_and_make_no_origin_look_slow(site: Crowded) -> None:
    @site.origin.on(b"/up")
    async def take(request: OriginRequest) -> None:
        await request.answer(b"%d" % len(await request.read_body()))

    site.line.strain.quiet_s = 0.2
    clients = [await site.edge.connect() for _ in range(30)]
    for client in clients:
        client.send(b"POST", b"/up", [b"Content-Length: 100001"])
        client.writer.write(b"x" * 100_000)
    await poll_until(lambda: site.origin.counts[b"/up"] == len(clients))
    site.clock.pass_s(0.9)
    for client in clients[:10]:
        client.writer.write(b"x")
        assert (await client.read()).status == 200
    assert not site.line.strain.is_suffering
    site.suffer()
    assert (await site.browse(b"/page")).status == 200
    for client in clients:
        client.close()


async def test_slow_readers_hold_no_place_and_lose_nothing_to_the_line(site: Crowded) -> None:
    end = asyncio.Event()

    @site.origin.on(b"/long")
    async def give(request: OriginRequest) -> None:
        await request.send(
            b"HTTP/1.1 200 OK\r\nCache-Control: no-store\r\nContent-Length: 2\r\n\r\na"
        )
        await end.wait()
        await request.send(b"b")

    site.suffer()
    readers = [site.ask(b"/long?%d" % index) for index in range(2 * site.line.strain.places)]
    await poll_until(lambda: len(site.origin.requests) == len(readers))
    await site.hold(site.line.strain.places)
    await site.line_up(site.ask(b"/page"))
    (pool,) = site.edge.service._pools.values()
    # With this many, connections would be closed.
    assert pool._shares.dismiss_left(ValueError()) == 0
    end.set()
    assert {reply.body for reply in await asyncio.gather(*readers)} == {b"ab"}


async def test_neither_haste_nor_a_made_up_ticket_nor_a_detour_gets_ahead(site: Crowded) -> None:
    await site.fill()
    ticket = await site.fetch_ticket("192.0.2.1")
    older = ticket.replace(
        ticket.partition(b"=")[2][:8], b"%x" % (site.clock.wall_ms() - 9_000 >> 12)
    )
    cheats = [
        await site.line_up(site.browse(b"/page?1", b"Cookie: " + ticket, client="192.0.2.1")),
        await site.line_up(site.browse(b"/page?2", b"Cookie: " + older)),
        await site.line_up(site.ask(b"/.well-known/../page", *BROWSER)),
    ]
    site.clock.pass_s(1)
    replies = await asyncio.gather(*cheats)
    assert [reply.body for reply in replies] == [PAGE] * 3
    assert replies[0].get(b"set-cookie") is None  # A reload does not reset the queue position.


async def test_the_page_leads_to_no_other_host(site: Crowded) -> None:
    await site.fill()
    reply = await site.outwait(site.browse(b"//evil.example?a=//b"), 1)
    assert reply.get(b"refresh") == b"3; url=./evil.example?a=//b"


def test_a_ticket_is_good_for_a_day_wherever_its_key_is() -> None:
    clock = ManualClock()
    here, there, stranger = Tickets(clock), Tickets(clock), Tickets(clock)
    here.set_keys([b"old"])
    there.set_keys([b"new", b"old"])
    ticket = here.make()
    clock.advance_ms(1_000 * DAY_S)
    assert (there.find_age_s(ticket), stranger.find_age_s(ticket)) == (DAY_S, None)
    clock.advance_ms(1)
    assert there.find_age_s(ticket) is None


def test_a_wave_makes_no_regulars_and_pushes_none_out() -> None:
    def answer(*clients: int, is_quiet: bool) -> None:
        records = b"".join(RECORD.pack(0, b"", each, 0, 0, 0, 200, 0, 0, 0) for each in clients)
        visitors.note_answers(records, is_quiet=is_quiet)

    visitors = Visitors(lambda key: (key[3], 0), ManualClock())
    answer(1, 1, 1, is_quiet=True)
    answer(2, 2, 2, is_quiet=False)
    for first in range(256, 256 + 2 * REMEMBERED_MAX, RECORDS_MAX):
        answer(*range(first, first + RECORDS_MAX), is_quiet=True)
    assert (visitors.is_regular("10.0.0.1"), visitors.is_regular("10.0.0.2")) == (True, False)
