"""A hover over the link of an uncached page starts its fetch, if the sitemap lists it."""

import json
import time
from unittest import mock

import pytest

from tests.features.learning.prefetch.browsers import PAGE, SITE, open_browser
from tests.support.checked_lists import publish_list
from tests.support.prefetch import AGENT, GENEROUS
from tests.support.site_toml import read_site
from tests.support.waiting import wait_for

HOVER = (AGENT, b"Sec-Purpose: prefetch", b'Sec-Speculation-Tags: "neurocache"')
RULES = f"""{SITE}
[[site.bypass]]
path = ["/cart"]
[[site.response_headers]]
path = ["/bye"]
set = {{ "Clear-Site-Data" = '"cookies"' }}
"""
LISTED = (b"/listed", b"/last", b"/cart", b"/bye", b"/video.mp4")
BURST = 10


@pytest.fixture
async def edge(origin, start_edge):
    for path in (*LISTED, b"/logout"):
        origin.gives(path, b"page", *PAGE)
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(RULES)) as edge:
        publish_list(edge, *LISTED)
        yield edge


async def hover_over_last(edge, origin):
    """Cause a fetch that starts after those of all earlier hovers."""
    await edge.get(b"/last", *HOVER)
    await wait_for(lambda: origin.counts[b"/last"])


@pytest.mark.slow
async def test_rules_name_only_the_uncached_links_that_are_public_pages_of_the_sitemap(
    origin, edge
):
    links = (b"/logout", b"/cart", b"/bye", b"/video.mp4", b"/listed")
    origin.gives(b"/start", b"".join(b'<a href="%b"></a>' % link for link in links), *PAGE)
    async with open_browser(edge, 1) as browser:
        await browser.client.get("/start")
        reply = await browser.client.get("/.well-known/neurocache/next/%2Fstart")
    [rule] = json.loads(reply.text)["prefetch"]
    assert (rule["urls"], rule["eagerness"]) == (["/listed"], "moderate")


async def test_click_gets_the_page_that_an_anonymous_request_has_fetched(origin, edge):
    assert (await edge.get(b"/listed", *HOVER, b"Cookie: _ga=1")).status == 300
    await wait_for(lambda: origin.requests)
    assert (await edge.get(b"/listed", AGENT)).body == b"page"
    [request] = origin.requests
    assert request.get(b"x-forwarded-for") == b"192.88.99.2"
    assert [request.get(name) for name in (b"cookie", b"sec-purpose")] == [None, None]


@pytest.mark.parametrize(
    ("path", "headers"),
    [
        (b"/logout", ()),
        (b"/cart", ()),
        (b"/video.mp4", ()),
        (b"/listed?delete=1", ()),
        (b"/listed", (b"Cookie: session=1",)),
        (b"/listed", (b"Authorization: Basic YTpi",)),
    ],
)
async def test_other_hovers_do_not_reach_the_origin(origin, edge, path, headers):
    assert (await edge.get(path, *HOVER, *headers)).status == 300
    await hover_over_last(edge, origin)
    assert [request.target for request in origin.requests] == [b"/last"]


@pytest.mark.parametrize(
    "header", [b"Accept: application/json", b"X-Requested-With: XMLHttpRequest"]
)
async def test_headers_of_a_hover_do_not_shape_the_shared_page(origin, edge, header):
    await edge.get(b"/listed", *HOVER, header)
    await wait_for(lambda: origin.requests)
    name, _, value = header.partition(b": ")
    assert origin.requests[0].get(name.lower()) != value


async def test_hover_starts_no_fetch_once_the_prefetch_budget_is_spent(origin, edge):
    scheduler = edge.prediction.scheduler
    scheduler.sender.open_budget(b"http://site.test/").pay(1_000)
    with mock.patch.object(scheduler, "consider", wraps=scheduler.consider) as consider:
        await edge.get(b"/listed", *HOVER)
        await wait_for(lambda: consider.called)
    await edge.get(b"/listed", AGENT)
    assert [request.get(b"neurocache-purpose") for request in origin.requests] == [None]


async def test_page_that_clears_site_data_is_left_to_the_click(origin, edge):
    origin.gives(b"/listed", b"page", *PAGE, b'Clear-Site-Data: "cookies"')
    await edge.get(b"/listed", AGENT)
    assert (await edge.get(b"/listed", *HOVER)).status == 300


async def test_one_client_causes_few_fetches(origin, edge):
    paths = [b"/%d" % number for number in range(20 * BURST)]
    for path in paths:
        origin.gives(path, b"page", *PAGE)
    publish_list(edge, *paths)
    started_s = time.monotonic()
    for path in paths:
        await edge.get(path, *HOVER)
    await wait_for(lambda: len(origin.requests) >= BURST)
    assert len(origin.requests) <= BURST + 1 + time.monotonic() - started_s


async def test_site_without_rules_fetches_nothing(origin, start_edge):
    origin.gives(b"/listed", b"page", *PAGE)
    async with start_edge(origin.url, prediction=GENEROUS) as edge:
        publish_list(edge, b"/listed")
        assert (await edge.get(b"/listed", *HOVER)).status == 300
        await edge.get(b"/listed", AGENT)
    [request] = origin.requests
    assert request.get(b"x-forwarded-for") != b"192.88.99.2"
