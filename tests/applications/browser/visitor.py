"""Performs one visit in a new browser profile, and records the result of each step."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass
from typing import Any

from playwright.async_api import Browser, Error, Frame, Page, Response

from tests.applications.browser.shop import ICON, STRICT_COOKIE, Received, Shop
from tests.applications.browser.visits import DOMAINS, Visit

STEP_TIMEOUT_S = 60
HOVER_S = 0.4
"""Chromium prefetches after 0.2 s. If the host is too slow, the visit only tests less."""
REPEAT_S = 0.5
"""Time for a faulty challenge page to repeat a form."""
POLL_S = 0.05
_READ = """() => document.readyState === "complete" && !document.isOld && {
    url: location.href,
    title: document.title,
    heading: (document.querySelector("h1") || document.body).innerText,
    text: document.body.innerText,
    color: getComputedStyle(document.body).color,
    cookies: origin === "null" ? "" : document.cookie,
    timing: performance.getEntriesByType("navigation")[0].toJSON(),
}"""
_CLICK = """(id) => {
    const element = document.getElementById(id), withoutHash = (url) => url.split("#")[0];
    document.isOld = !element.hash || withoutHash(element.href) !== withoutHash(location.href);
    element.click();
}"""
_INSTALL = """(strategy) => new Promise((resolve, reject) => {
    navigator.serviceWorker.oncontrollerchange = () => resolve();
    navigator.serviceWorker.register("/worker.js?" + strategy).catch(reject);
})"""
_PLAY = """(src) => new Promise((resolve) => {
    const audio = Object.assign(new Audio(), {preload: "metadata", src});
    audio.onloadedmetadata = () => (audio.currentTime = 0.9 * audio.duration);
    audio.onseeked = audio.onerror = (event) => {
        resolve(event.type);
        audio.removeAttribute("src");
        audio.load();
    };
})"""
_WAIT_FOR_WORKER = """() => navigator.serviceWorker?.controller && new Promise((resolve) => {
    const channel = new MessageChannel();
    channel.port1.onmessage = () => resolve();
    navigator.serviceWorker.controller.postMessage("", [channel.port2]);
})"""


@dataclass(frozen=True)
class Observation:
    """The state after one step. The members up to `requests` are compared."""

    url: str = ""
    headings: tuple[str, ...] = ()
    """The heading of the page, and that of its frame."""
    color: str = ""
    result: object = None
    requests: tuple[Received, ...] = ()
    text: str = ""
    """The text of the page's frame, or else of the page."""
    cookies: str = ""
    events: frozenset[str] = frozenset()
    """How the page has arrived, such as `challenge` or `navigational-prefetch`."""


@dataclass(frozen=True)
class Route:
    """The visitor's source address, and the servers that receive its requests."""

    address: str
    ports: Mapping[str, int]
    """By host. The shop serves all others."""
    purge: Callable[[str], object] = lambda _url: None


async def perform(browser: Browser, shop: Shop, visit: Visit, route: Route) -> list[Observation]:
    """Return an observation for each step, up to the first that fails."""
    host = visit.site.get_host(visit.scheme)
    async with (
        _run_proxy(route, shop.server_port) as proxy,
        await browser.new_context(
            proxy={"server": proxy}, java_script_enabled=visit.has_javascript
        ) as context,
    ):
        url = f"{visit.scheme}://{host}"
        if visit.is_signed_in:
            name, value = STRICT_COOKIE.split("=")
            await context.add_cookies(
                [
                    {"url": url, "name": "session", "value": "1", "sameSite": "Lax"},
                    {"url": url, "name": name, "value": value, "sameSite": "Strict"},
                ]
            )
        context.set_default_timeout(0)
        visitor = Visitor(await context.new_page(), url, visit, route)
        observations = []
        for step in visit.steps:
            try:
                async with asyncio.timeout(STEP_TIMEOUT_S):
                    observations.append(await visitor.take_step(step, shop))
            except (Error, TimeoutError) as error:
                return [*observations, Observation(result=error)]
        return observations


class Visitor:
    """One browser tab. The public methods after `take_step` are the steps of a visit."""

    def __init__(self, page: Page, url: str, visit: Visit, route: Route) -> None:
        self._page, self._url, self._visit, self._route = page, url, visit, route
        self._events: set[str] = set()
        self._has_worker = False
        page.on("response", self._record_response)

    async def take_step(self, step: str, shop: Shop) -> Observation:
        name, *argument = step.split(" ", 1)
        self._events.clear()
        result = await getattr(self, name)(*argument)
        page = await self._read(self._page.main_frame)
        frames = [await self._read(frame) for frame in self._page.frames[1:]]
        if self._has_worker:
            for frame in self._page.frames:
                await frame.evaluate(_WAIT_FOR_WORKER)
        if name in ("open", "click"):
            self._events.add(page["timing"].get("deliveryType"))
        return Observation(
            url=page["url"],
            headings=tuple(each["heading"] for each in (page, *frames)),
            color=page["color"],
            result=result,
            requests=tuple(shop.received.pop(self._route.address, ())),
            text=(page, *frames)[-1]["text"],
            cookies=page["cookies"],
            events=frozenset(filter(None, self._events)),
        )

    async def open(self, target: str) -> None:
        await self._page.goto(self._url + target, wait_until="commit")

    async def leave(self, relation: str, page: str = "links") -> None:
        """Open a page of another site, or of another host of the same site."""
        scheme = self._visit.scheme
        host = f"blog.{DOMAINS[scheme]}" if relation == "same-site" else "other.test"
        await self._page.goto(f"{scheme}://{host}/other/{page}?{self._url}")

    async def embed(self, relation: str) -> None:
        await self.leave(relation, "frame")

    async def click(self, element: str) -> None:
        await self._page.evaluate(_CLICK, element)

    async def hover(self, link: str) -> None:
        box = await self._page.evaluate(
            "(id) => document.getElementById(id).getBoundingClientRect().toJSON()", link
        )
        await self._page.mouse.move(box["x"] + 2, box["y"] + 2)
        await asyncio.sleep(HOVER_S)
        await self._page.mouse.move(0, 0)

    async def reload(self) -> None:
        await self._page.reload(wait_until="commit")

    async def back(self) -> None:
        await self._page.go_back(wait_until="commit")

    async def forward(self) -> None:
        await self._page.go_forward(wait_until="commit")

    async def get(self, path: str, method: str = "GET") -> object:
        script = "([url, method]) => fetch(url, {method}).then((response) => response.status)"
        return await self._page.evaluate(script, [f"{path}?script", method])

    async def post(self, path: str) -> object:
        return await self.get(path, "POST")

    async def image(self, path: str) -> None:
        script = "(src) => new Promise((onerror) => Object.assign(new Image(), {onerror, src}))"
        await self._page.evaluate(script, f"{path}?script")

    async def play(self, path: str) -> object:
        """Load the start of an audio file and a later range, and return the last event."""
        return await self._page.evaluate(_PLAY, path)

    async def manifest(self) -> object:
        """Return the web app manifest, and the status of a request for its icon without cookies."""
        session = await self._page.context.new_cdp_session(self._page)
        text = (await session.send("Page.getAppManifest")).get("data")
        script = "(url) => fetch(url, {credentials: 'omit'}).then((response) => response.status)"
        return text, await self._page.evaluate(script, ICON)

    async def cookie(self, pair: str) -> None:
        await self._page.evaluate(f"document.cookie = '{pair}; path=/; samesite=lax'")

    async def install(self, strategy: str) -> None:
        await self._page.evaluate(_INSTALL, strategy)
        self._has_worker = True

    async def purge(self, path: str) -> None:
        await asyncio.to_thread(self._route.purge, self._url + path)

    def _record_response(self, response: Response) -> None:
        is_challenge = "detail=challenge" in response.headers.get("cache-status", "")
        if is_challenge and response.request.is_navigation_request():
            self._events.add("challenge")
        if "?neurocache-redirected=" in response.url:
            self._events.add("peer-redirect")

    async def _read(self, frame: Frame) -> dict[str, Any]:
        """Wait until the frame has loaded a page on which a visitor would stop waiting."""
        parent = self._page.url
        may_get_pass = (
            frame.parent_frame is None
            or parent.startswith(self._url)
            or (parent.startswith("https://blog.") and self._visit.has_javascript)
        )
        while True:
            with contextlib.suppress(Error):  # A navigation has interrupted the script.
                page: dict[str, Any] = await frame.evaluate(_READ)
                if page and page["title"] != "Redirecting":
                    if "send the form again" in page["text"]:
                        await asyncio.sleep(REPEAT_S)
                        return page
                    if not may_get_pass or page["title"] != "Checking your browser":
                        return page
            await asyncio.sleep(POLL_S)


@contextlib.asynccontextmanager
async def _run_proxy(route: Route, other_port: int) -> AsyncIterator[str]:
    """Yield the URL of a SOCKS 5 proxy (RFC 1928). With it, both visits use the same URLs."""
    tasks = []

    async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with contextlib.closing(sink), contextlib.suppress(OSError):
            while data := await source.read(65_536):
                sink.write(data)
                await sink.drain()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            await reader.readexactly((await reader.readexactly(2))[1])
            writer.write(b"\5\0")
            name = (await reader.readexactly((await reader.readexactly(5))[4] + 2))[:-2]
            port = route.ports.get(name.decode(), other_port)
            server = await asyncio.open_connection("127.0.0.1", port, local_addr=(route.address, 0))
            with contextlib.closing(server[1]):
                writer.write(b"\5\0\0\1" + bytes(6))
                await asyncio.gather(copy(reader, server[1]), copy(server[0], writer))

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.append(asyncio.create_task(relay(reader, writer)))
        tasks[-1].add_done_callback(lambda _: writer.close())

    listener = await asyncio.start_server(accept, "127.0.0.1", 0)
    try:
        yield f"socks5://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
    finally:
        listener.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
