"""A page names the main images of its likely next pages, and only while that is correct."""

from __future__ import annotations

import asyncio
import random
import re
from typing import TYPE_CHECKING

import pytest

from neuro.abi.constants import AccessFlag
from neuro.abi.records import ImageList, Validity
from neuro.edge.peers.settings import LEARNED_BYTES_MAX
from neuro.engine.cache.purge_rule import parse_selector
from neuro.engine.cpu_budget import Level, Load
from neuro.engine.learned_values import LearnedValues
from neuro.features.learning import pipeline
from neuro.features.learning.actions import main_images, visitors
from tests.features.learning.prefetch.browsers import PAGE, SITE, open_browser
from tests.support.edge import Edge, StartEdge, poll_until
from tests.support.peer_cluster import PATIENT, run_cluster
from tests.support.prefetch import GENEROUS, expire, set_load
from tests.support.site_toml import read_site, reload_site
from tests.support.waiting import DEADLINE_S

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    import httpx

    from tests.support.scripted_origin import ScriptedOrigin

PREFIX = main_images.PATH
DOCUMENT = {"Sec-Fetch-Dest": "document"}
IMAGE_REQUEST = {"Sec-Fetch-Dest": "image", "Accept": main_images.IMAGE_ACCEPT.decode()}
SPECULATIVE = DOCUMENT | {"Sec-Purpose": "prefetch", "Sec-Speculation-Tags": '"neurocache"'}
IMAGE = (b"Content-Type: image/jpeg", b"Cache-Control: max-age=600")
IMAGE_BYTES = 100_000
PROXY_HEAD_BYTES = 4_096
RULES = (
    SITE
    + 'bypass = [{ path = ["/bypassed.jpg"] }]\n'
    + 'access = [{ path = ["/denied.jpg"], allow = ["::2"] }]\n'
)
HERO = (
    b'<img width=768 height=512 src=/b.jpg srcset="/b-300.jpg 300w, /b.jpg 768w" sizes=100vw>'
    b"<a href=/a>"
)
LINK = (
    f"<{PREFIX}/b.jpg>; rel=preload; as=image; fetchpriority=low; "
    f'imagesrcset="{PREFIX}/ 300w, {PREFIX}/b.jpg 768w"; imagesizes="100vw"'
)
"""The smaller file is not cached."""


@pytest.fixture
async def edge(
    origin: ScriptedOrigin, start_edge: StartEdge, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Edge]:
    """A node on which visitors go from /a to /b. It computes a page's headers at every view."""
    monkeypatch.setattr(main_images, "choose_validity", lambda *_: Validity())
    monkeypatch.setattr(pipeline, "TICK_S", 0.02)
    serve_pages(origin)
    async with start_edge(origin.url, prediction=GENEROUS, rules=read_site(RULES)) as edge:
        set_load(edge, monkeypatch, Load(Level.LOW))
        await make_visits(edge)
        yield edge


def serve_pages(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"<a href=/b>", *PAGE)
    origin.gives(b"/b", HERO, *PAGE)
    origin.gives(b"/b.jpg", bytes(IMAGE_BYTES), *IMAGE)


async def make_visits(edge: Edge) -> None:
    """Go from /a to /b until /a names the image of /b."""
    for address in range(1, 7):
        async with open_browser(edge, address) as browser:
            await browser.client.get("/a", headers=DOCUMENT)
            await browser.client.get("/b", headers=DOCUMENT)
            await browser.client.get("/b.jpg", headers=IMAGE_REQUEST)
    assert await wait_for_links(edge) == [LINK]


async def get(edge: Edge, target: str, **headers: str) -> httpx.Response:
    async with open_browser(edge, 99) as browser:
        return await browser.client.get(target, headers=headers)


async def list_links(edge: Edge, path: str = "/a", **headers: str) -> list[str]:
    return (await get(edge, path, **DOCUMENT | headers)).headers.get_list("link")


async def wait_for_links(edge: Edge, part: str = PREFIX) -> list[str]:
    """View /a until its headers contain a text. Each visitor goes on to /b."""
    async with asyncio.timeout(DEADLINE_S):
        while part not in "".join(links := await list_links(edge)):
            await get(edge, "/b", **DOCUMENT)
            await asyncio.sleep(0.02)
    return links


async def purge(edge: Edge, path: str, *, is_soft: bool = False) -> None:
    selector = parse_selector("url", f"http://site.test{path}")
    await edge.service.purger.purge([selector], is_soft=is_soft, actor="")


async def test_only_a_browser_without_a_state_gets_the_header(edge: Edge) -> None:
    assert await list_links(edge, **SPECULATIVE) == [LINK]
    for header in (
        {"Cookie": "sid=1"},
        {"Save-Data": "on"},
        {"User-Agent": "Googlebot"},
        {"Sec-Fetch-Dest": "empty"},
        {"Sec-Fetch-Dest": "iframe"},
        {"CDN-Loop": "another-cdn"},
    ):
        assert await list_links(edge, **header) == [], header


async def test_removal_of_obsolete_lists_spares_a_cached_page(edge: Edge) -> None:
    """Each call checks 32 of the engine's 16,384 slots, so these calls check all of them twice."""
    learned = LearnedValues(edge.service.engine)
    for _ in range(1_024):
        learned.set_image_list(1, ImageList(digest=0, may_be_stale=False, links=[]))
    assert await list_links(edge) == [LINK]


async def test_not_modified_leaves_the_links_of_the_browsers_copy(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    origin.gives(b"/a", b"<a href=/b>", *PAGE, b'ETag: "1"')
    await purge(edge, "/a")
    await wait_for_links(edge)
    response = await get(edge, "/a", **DOCUMENT, **{"If-None-Match": '"1"'})
    assert (response.status_code, response.headers.get("link")) == (304, None)


async def test_header_outlasts_a_revalidation_and_a_busy_site_gets_it(
    origin: ScriptedOrigin, edge: Edge, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(main_images.MainImages, "publish", lambda *_: iter(()))
        for path in ("/a", "/b"):
            expire(edge, path.encode())
            await get(edge, path, **DOCUMENT)
        assert await list_links(edge) == [LINK]
    set_load(edge, monkeypatch, Load(Level.OVERLOAD))
    origin.gives(b"/a", b"<p>Edited<a href=/b>", *PAGE)
    await purge(edge, "/a")
    assert await wait_for_links(edge) == [LINK]


@pytest.mark.parametrize("condition", ['path = ["/b*"]', 'unless = { path = ["/a", "/c*"] }'])
async def test_image_of_a_page_that_some_clients_may_not_see_is_not_named(
    origin: ScriptedOrigin, edge: Edge, condition: str
) -> None:
    await reload_site(edge, SITE + f'access = [{{ {condition}, deny = ["192.0.2.0/24"] }}]')
    origin.gives(b"/a", b"<a href=/b></a><a href=/c>", *PAGE)
    origin.gives(b"/c", b"<img src=/c.jpg fetchpriority=high>", *PAGE)
    origin.gives(b"/c.jpg", b"image", *IMAGE)
    await purge(edge, "/a")
    for address in range(10, 16):
        async with open_browser(edge, address) as browser:
            for path in ("/a", "/c", "/c.jpg", "/a", "/b", "/b.jpg"):
                await browser.client.get(path)
    assert "/b.jpg" not in "".join(await wait_for_links(edge, "/c.jpg"))


async def test_discarded_prefetch_does_not_count_as_used(edge: Edge) -> None:
    counts = edge.prediction.visitors.counts
    async with open_browser(edge, 60) as browser:
        await browser.view("/a")
        await browser.client.get("/b", headers=SPECULATIVE)
        await browser.view("/b")
    await poll_until(lambda: counts["rules"] == 2)
    assert (counts["prefetched"], counts["used"]) == (1, 0)


async def test_expired_image_is_revalidated_and_named_again(edge: Edge) -> None:
    expire(edge, b"/b.jpg")
    assert await wait_for_links(edge) == [LINK]


async def test_site_without_predictive_delivery_names_nothing(edge: Edge) -> None:
    await reload_site(edge, "")
    assert await list_links(edge) == []
    assert (await get(edge, f"{PREFIX}/b.jpg", **IMAGE_REQUEST)).status_code == 300


async def test_preload_that_would_not_be_a_hit_is_declined(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    files = {
        "/private.jpg": (IMAGE[0], b"Cache-Control: private"),
        "/bypassed.jpg": IMAGE,
        "/denied.jpg": IMAGE,
        "/expired.jpg": IMAGE,
        "//other.test/a.jpg": IMAGE,
        "/style.css": (b"Content-Type: text/css", IMAGE[1]),
    }
    for path, lines in files.items():
        origin.gives(path.encode(), b"file", *lines)
        await edge.get(path.encode())
    origin.gives(b"/large.jpg", bytes(visitors.BUDGET_BYTES // 2 + 1), *IMAGE)
    await edge.get(b"/large.jpg")
    expire(edge, b"/expired.jpg")
    origin.requests.clear()
    for path in (*files, "/large.jpg", "/new.jpg", "/", "/a"):
        response = await get(edge, PREFIX + path, **IMAGE_REQUEST)
        assert (response.status_code, response.headers.get("location")) == (300, None), path
    for header in ({"Cookie": "sid=1"}, {"Save-Data": "on"}, {"Sec-Purpose": "prefetch;prerender"}):
        response = await get(edge, f"{PREFIX}/b.jpg", **IMAGE_REQUEST | header)
        assert response.status_code == 300, header
    requested = {request.target.decode() for request in origin.requests}
    assert not requested & {*files, "/large.jpg", "/new.jpg"}


@pytest.mark.slow
async def test_image_that_becomes_private_during_the_delay_is_declined(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    was_delayed = False
    status = 0
    async with asyncio.timeout(DEADLINE_S):
        while not was_delayed:  # On a slow host, the delay may end before the purge.
            origin.gives(b"/b.jpg", b"image", *IMAGE)
            await get(edge, "/b.jpg", **IMAGE_REQUEST)
            preload = asyncio.create_task(get(edge, f"{PREFIX}/b.jpg", **IMAGE_REQUEST))
            await asyncio.wait([preload], timeout=0.2)
            was_delayed = edge.begun_count == 1
            origin.gives(b"/b.jpg", b"image", IMAGE[0], b"Cache-Control: private")
            await purge(edge, "/b.jpg")
            was_delayed = was_delayed and edge.begun_count == 1
            status = (await preload).status_code
    assert status == 300


@pytest.mark.slow
async def test_preload_is_charged_and_is_neither_learned_nor_a_view(edge: Edge) -> None:
    prediction = edge.prediction
    counts = prediction.visitors.counts
    edge.service.access.drain()  # The engine may still have records of the fixture's downloads.
    records = edge.service.access.subscribe()
    async with open_browser(edge, 60) as browser:
        get = browser.client.get
        await get("/.well-known/neurocache/next/%2Fa")
        await get("/b", headers=SPECULATIVE)
        redirect = await get(f"{PREFIX}/b.jpg", headers=IMAGE_REQUEST)
        assert (redirect.status_code, redirect.headers["location"]) == (307, "/b.jpg")
        assert redirect.headers["cache-control"] == "no-store"
        assert len((await get("/b.jpg", headers=IMAGE_REQUEST)).content) == IMAGE_BYTES
        await poll_until(lambda: counts["images"] == 1)
        await get("/.well-known/neurocache/next/%2Fb")
        await poll_until(lambda: counts["used_images"] == 1)
        await get("/b.jpg", headers=IMAGE_REQUEST)
    assert counts["image_bytes"] == IMAGE_BYTES
    flags: list[int] = []

    def has_both_downloads() -> bool:
        edge.service.access.drain()
        for *_, size_bytes, _, _, _, _, flag, _ in visitors._RECORD.iter_unpack(records.poll(99)):
            if size_bytes == IMAGE_BYTES:
                flags.append(flag)
        return len(flags) >= 2

    await poll_until(has_both_downloads)
    assert flags == [0, AccessFlag.OPEN]


@pytest.mark.slow
async def test_unused_images_exhaust_only_that_visitors_budget(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    counts = edge.prediction.visitors.counts
    targets = [f"{PREFIX}/large-{number}.jpg" for number in range(3)]
    for target in targets:
        path = target.removeprefix(PREFIX)
        origin.gives(path.encode(), bytes(visitors.BUDGET_BYTES // 2), *IMAGE)
        await get(edge, path, **IMAGE_REQUEST)
    async with open_browser(edge, 60) as browser:
        requests = [browser.client.get(each, headers=IMAGE_REQUEST) for each in targets[:2]]
        assert [each.status_code for each in await asyncio.gather(*requests)] == [307, 307]
        await poll_until(lambda: counts["images"] == 2)
        assert (await browser.client.get(targets[2], headers=IMAGE_REQUEST)).status_code == 300
    assert (await get(edge, targets[2], **IMAGE_REQUEST)).status_code == 307


@pytest.mark.slow
async def test_each_node_of_a_cluster_names_an_image_once_it_has_a_copy(
    origin: ScriptedOrigin, start_edge: StartEdge, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(main_images, "choose_validity", lambda *_: Validity())
    monkeypatch.setattr(main_images, "BUSY_VIEWS_MIN", 0)
    serve_pages(origin)
    async with run_cluster(
        start_edge,
        origin.url,
        prediction=GENEROUS,
        rules=PATIENT._replace(learned_bytes_max=LEARNED_BYTES_MAX),
        own_options={node: {"rules": read_site(SITE)} for node in (1, 2, 3)},
    ) as cluster:
        for node in (1, 2, 3):
            await make_visits(cluster[node].edge)
            response = await get(cluster[node].edge, f"{PREFIX}/b.jpg", **IMAGE_REQUEST)
            assert response.status_code == 307


# ---------------------------------------------------------------- generated changes


class ChangingSite:
    """The origin's /a and /b with the files of /b's main image, which change at random."""

    def __init__(self, origin: ScriptedOrigin, edge: Edge, rng: random.Random) -> None:
        self._origin = origin
        self._edge = edge
        self._rng = rng
        self.files = ["/b.jpg"]
        self.is_linked = True
        self.is_public = True
        self.uncached: set[str] = set()
        """The files that are private, or that nobody has requested since their purge."""

    async def replace_image(self) -> None:
        name = f"/{'é' * self._rng.choice((1, 30))}{self._rng.randrange(10**6)}"
        encoded = name.replace("é", "%C3%A9")
        widths = range(300, 300 + self._rng.randint(1, 4))
        self.files = [f"{encoded}-{width}.jpg" for width in widths]
        for file in self.files:
            self._origin.gives(file.encode(), b"image", *IMAGE, b"Vary: Accept")
            await get(self._edge, file, **IMAGE_REQUEST)
        srcset = ", ".join(f"{name}-{width}.jpg {width}w" for width in widths)
        page = f'<img fetchpriority=high srcset="{srcset}" sizes="50vw"><a href=/a>'
        self._origin.gives(b"/b", page.encode(), *PAGE)
        self.is_public = True
        await self._purge("/b")

    async def purge_file(self) -> None:
        file = self._rng.choice(self.files)
        if self._rng.random() < 0.5:
            self._origin.gives(file.encode(), b"image", IMAGE[0], b"Cache-Control: private")
        await self._purge(file)
        self.uncached.add(file)

    async def make_page_private(self) -> None:
        self._origin.gives(b"/b", HERO, PAGE[0], b"Cache-Control: private")
        self.is_public = False
        await self._purge("/b")

    async def edit_links(self) -> None:
        self.is_linked = self._rng.random() < 0.7
        padding = b"X-Padding: " + b"x" * self._rng.choice((0, 3_000, 3_500))
        self._origin.gives(b"/a", b"<a href=/b>" if self.is_linked else b"<p>", *PAGE, padding)
        await self._purge("/a")

    async def _purge(self, path: str) -> None:
        await purge(self._edge, path, is_soft=self._rng.random() < 0.5)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_header_names_only_the_current_public_image_and_fits_a_proxy(
    origin: ScriptedOrigin, edge: Edge, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Only the test may fill the cache, so that it knows what is cached.
    monkeypatch.setattr(edge.prediction.fetcher, "fetch", lambda *_, **__: None)
    rng = random.Random(seed)
    site = ChangingSite(origin, edge, rng)
    changes = (site.replace_image, site.purge_file, site.make_page_private, site.edit_links)
    for change in (*rng.sample(changes, len(changes)), *rng.choices(changes, k=8)):
        # Each change begins with a published header, which it must not leave behind.
        origin.gives(b"/a", b"<a href=/b>", *PAGE)
        site.is_linked = True
        await purge(edge, "/a")
        await site.replace_image()
        await wait_for_links(edge, site.files[0])
        await change()
        for _ in range(5):
            reply = await edge.get(b"/a", b"User-Agent: Mozilla/5.0", b"Sec-Fetch-Dest: document")
            lines = [name + b": " + value + b"\r\n" for name, value in reply.lines]
            assert len(b"HTTP/1.1 200 OK\r\n\r\n") + sum(map(len, lines)) <= PROXY_HEAD_BYTES
            named = set(re.findall(rf"{PREFIX}(/[^ >]+)", b"".join(lines).decode()))
            # After a soft purge, the old version of /a may be served once more.
            is_linked = b"href" in reply.body
            allowed = set(site.files) - site.uncached if site.is_public and is_linked else set()
            assert named <= allowed, change.__name__
            await get(edge, "/b", **DOCUMENT)
            await asyncio.sleep(0.02)
