"""Virtual-time simulation of users, non-browser clients and crawlers in front of an origin.

It uses the node's real admission controller, queue and priority classes. There are no sockets and
no cache, so every request is a miss. `python -m tests.engine.overload.surge_simulator [SECONDS]` prints
the results of all surges.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import selectors
import sys
from collections import Counter
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any, Final

from neuro.config.sites.schema import SiteConfig
from neuro.engine.access_log_feed import RECORD
from neuro.engine.internal_request_info import RequestInfo
from neuro.errors import RequestShed
from neuro.origins.fair_queue import FairQueue, SlotHolder
from neuro.overload.admission import Admission
from neuro.overload.admission_registry import AdmissionRegistry
from neuro.overload.client_history import (
    JS_CHECK_COOKIE,
    QUEUE_COOKIE,
    RETRY_AFTER_S,
    compute_js_check,
)
from neuro.sites.site_rules import SiteRules

CALM_S: Final = 30
PAGE: Final = ((b"User-Agent", b"Mozilla/5.0"), (b"Accept", b"text/html"))
FILE: Final = ((b"User-Agent", b"Mozilla/5.0"), (b"Accept", b"image/*"))
PROGRAM: Final = ((b"User-Agent", b"git/2.39"), (b"Accept", b"*/*"))


@dataclass(frozen=True)
class Surge:
    """A traffic surge, on top of 6 pages/s from users and 1 request/s from non-browser clients."""

    crawlers_per_s: float = 0
    addresses: int = 0  # 0 uses a new address for each request.
    come_back: bool = False
    look_regular: float = 0.03
    fields: tuple[tuple[bytes, bytes], ...] = PAGE
    pages_each: int = 1
    workers: int = 4  # Each takes `page_s` per request on average.
    slower: float = 1
    has_expensive_pages: bool = False
    polls_per_s: float = 0  # Long polls, which wait for 30 s and cause no load.
    polls_from_s: float = 0
    nodes: int = 1
    users_per_s: float = 3
    files_each: int = 0  # Static files of a page, which take 30 ms and need no worker.
    page_s: float = 0.2
    pause_s: float = 0  # The origin does not respond for this long when the surge begins.


SURGES: Final = {
    "quiet": Surge(),
    "normal, with expensive pages": Surge(has_expensive_pages=True, workers=8),
    "60/s, an address each": Surge(60),
    "100/s, an address each": Surge(100),
    "100/s, 400 addresses": Surge(100, addresses=400),
    "100/s, all come back": Surge(100, come_back=True),
    "100/s, 30 % look regular": Surge(100, look_regular=0.3),
    "100/s, as programs": Surge(100, fields=PROGRAM),
    "100/s, as programs, all look regular": Surge(100, fields=PROGRAM, look_regular=1),
    "100/s, with forged logins": Surge(100, fields=(*PAGE, (b"Cookie", b"session=1"))),
    "100/s of one address that collects tickets": Surge(100, addresses=1, come_back=True),
    "40/s, real browsers, 10 pages each": Surge(4, come_back=True, pages_each=10),
    "40/s, 1 page in 10 is expensive": Surge(40, has_expensive_pages=True),
    "60/s, beside long polls": Surge(60, polls_per_s=3),
    "no crawlers, sudden long polls": Surge(polls_per_s=40, polls_from_s=CALM_S),
    "60/s, with uncached static files": Surge(60, files_each=2, workers=8, page_s=0.4),
    "no crawlers, a busy origin pauses": Surge(
        users_per_s=30, files_each=2, workers=1_000, page_s=0.8, pause_s=1
    ),
    "60/s, at three nodes": Surge(60, nodes=3),
    "no crawlers, an origin 3 times slower": Surge(slower=3),
    "60/s, a large origin 10 times slower": Surge(60, workers=1_000, slower=10),
}


class _SkippingSelector(selectors.SelectSelector):
    now_s = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        self.now_s += timeout or 0.0
        return []


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """Event loop that skips ahead to its next timer. It is also a `neuro.util.clock.Clock`."""

    def __init__(self) -> None:
        self._hurry = _SkippingSelector()
        super().__init__(self._hurry)

    def time(self) -> float:
        return self._hurry.now_s

    def monotonic_ms(self) -> int:
        return int(1_000 * self.time())

    wall_ms = monotonic_ms

    def wall_s(self) -> int:
        return int(self.time())


@dataclass(slots=True, kw_only=True)
class _Request(RequestInfo):
    request: int
    headers: list[tuple[bytes, bytes]]


def _hash(key: bytes) -> tuple[int, int]:
    return int.from_bytes(key[:8]), 0


class _Node:
    def __init__(self, clock: VirtualTimeLoop) -> None:
        rules = SiteRules(SiteConfig(hosts=("*",)))
        self.registry = AdmissionRegistry(_hash, clock)
        self.registry.clients.cookies.set_keys([b"of a cluster"])
        self.registry.install([(rules, ["origin"])])
        self.registry.add_site(rules, ["origin"])
        self.site = self.registry.get_classifier(rules)
        self.controller = self.registry.get_controller("origin")
        self.queue = FairQueue(8_192, 8_192, self.controller)


class Simulation:
    """One simulation run. `counts` covers the requests that started during the surge."""

    def __init__(self, surge: Surge, loop: VirtualTimeLoop, seed: int) -> None:
        self.surge, self.loop, self.chance = surge, loop, random.Random(seed)
        self.nodes = [_Node(loop) for _ in range(surge.nodes)]
        self.counts: Counter[str] = Counter()
        self._workers = asyncio.Semaphore(surge.workers)
        self._numbers = itertools.count(1 << 24)

    def share(self, part: str, whole: str) -> float:
        return self.counts[part] / max(1, self.counts[whole])

    async def run(self, surge_s: float) -> None:
        surge, end_s = self.surge, CALM_S + surge_s
        async with asyncio.TaskGroup() as tasks:

            async def send(visit: Any, per_s: float, from_s: float) -> None:
                await asyncio.sleep(from_s)
                while per_s and self.loop.time() < end_s:
                    tasks.create_task(visit())
                    await asyncio.sleep(self.chance.expovariate(per_s))

            tasks.create_task(send(self._person, surge.users_per_s, 0))
            tasks.create_task(send(self._program, 1, 0))
            tasks.create_task(send(self._poll, surge.polls_per_s, surge.polls_from_s))
            tasks.create_task(send(self._crawler, surge.crawlers_per_s, CALM_S))

    def _arrive(self, *, is_returning: bool, number: int = 0) -> tuple[_Node, str]:
        node, address = self.chance.choice(self.nodes), ip_address(number or next(self._numbers))
        if is_returning:
            record = RECORD.pack(0, b"", _hash(address.packed + bytes(4))[0], 0, 0, 0, 200, 0, 0, 0)
            node.registry.clients.record_responses(3 * record, is_normal_load=True)
        return node, str(address)

    async def _person(self) -> None:
        """Simulate a two-page visit. 50% of users are returning, 15% share 20 addresses, 10% lack
        JS.
        """
        chance, is_returning = self.chance, self.chance.random() < 0.5
        number = chance.randint(1, 20) if chance.random() < 0.15 else 0
        node, address = self._arrive(is_returning=is_returning, number=number)
        cookies: dict[bytes, bytes] = {}
        has_script = chance.random() >= 0.1
        for _ in range(2):
            began_s = self.loop.time()
            is_served, told = await self._visit(node, address, PAGE, cookies, has_script=has_script)
            if began_s >= CALM_S:
                self.counts.update(
                    people=1, served=is_served, told=told > 0, returning=is_returning
                )
                self.counts["soon"] += is_served and self.loop.time() - began_s <= 5
                self.counts["returning told"] += is_returning and told > 0
            for _ in range(self.surge.files_each * is_served):
                await self._send_request(node, address, b"%d" % next(self._numbers), FILE)
            await asyncio.sleep(chance.uniform(1, 8))

    async def _program(self) -> None:
        node, address = self._arrive(is_returning=self.chance.random() < 0.8)
        is_counted = self.loop.time() >= CALM_S
        is_served = await self._send_request(node, address, b"%d" % next(self._numbers), PROGRAM)
        self.counts.update({"programs": is_counted, "programs served": is_counted and is_served})

    async def _poll(self) -> None:
        node, address = self._arrive(is_returning=True)
        await self._send_request(node, address, b"poll", PROGRAM)

    async def _crawler(self) -> None:
        surge = self.surge
        number = 100 + self.chance.randrange(surge.addresses) if surge.addresses else 0
        is_returning = self.chance.random() < surge.look_regular and not number
        node, address = self._arrive(is_returning=is_returning, number=number)
        cookies: dict[bytes, bytes] = {}
        for _ in range(surge.pages_each):
            if surge.come_back:
                has_script = surge.pages_each > 1 or surge.addresses == 1
                visit = self._visit(node, address, PAGE, cookies, has_script=has_script, tries=2)
                is_served, _ = await visit
            else:
                is_served = await self._send_request(
                    node, address, b"%d" % next(self._numbers), surge.fields
                )
            self.counts.update({"crawlers": 1, "crawlers served": is_served})

    async def _visit(
        self,
        node: _Node,
        address: str,
        headers: tuple[tuple[bytes, bytes], ...],
        cookies: dict[bytes, bytes],
        *,
        has_script: bool,
        tries: int = 6,
    ) -> tuple[bool, int]:
        """Load a page like a browser. Return whether it loaded, and the number of waiting pages."""
        key = b"%d" % next(self._numbers)
        for told in range(tries):
            cookie = (b"Cookie", b"; ".join(b"=".join(pair) for pair in cookies.items()))
            if await self._send_request(node, address, key, (*headers, cookie)):
                return True, told
            cookies.setdefault(QUEUE_COOKIE, node.registry.clients.cookies.make())
            if has_script:
                cookies[JS_CHECK_COOKIE] = compute_js_check(cookies[QUEUE_COOKIE])
            await asyncio.sleep(RETRY_AFTER_S)
        return False, tries

    async def _send_request(
        self, node: _Node, address: str, key: bytes, headers: tuple[tuple[bytes, bytes], ...]
    ) -> bool:
        info = _Request(
            method=b"GET",
            target=b"/",
            authority=b"site",
            key=key,
            client_address=address,
            request=next(self._numbers),
            headers=list(headers),
        )
        admission = Admission(node.site, info)
        holder = SlotHolder(address, is_upload=False, admission=admission)
        try:
            if not node.queue.try_acquire(holder):
                await node.queue.wait(holder, 60)
        except RequestShed:
            node.registry.clients.record_shed(address, key)
            return False
        sent_s = self.loop.time()
        if CALM_S <= sent_s < CALM_S + self.surge.pause_s:
            await asyncio.sleep(CALM_S + self.surge.pause_s - sent_s)
        if headers == FILE:
            await asyncio.sleep(self.chance.gammavariate(4, 0.03 / 4))
        else:
            await (asyncio.sleep(30) if key == b"poll" else self._work())
        node.queue.record_response_headers(admission, 200, self.loop.time() - sent_s)
        node.queue.release(holder)
        return True

    async def _work(self) -> None:
        took_s = self.chance.gammavariate(4, self.surge.page_s / 4)
        took_s *= self.surge.slower if self.loop.time() >= CALM_S else 1
        # Expensive pages take 40 times as long, with the same overall mean.
        if self.surge.has_expensive_pages:
            took_s *= 8.2 if self.chance.random() < 0.1 else 0.205
        async with self._workers:
            await asyncio.sleep(took_s)


def simulate(surge: Surge, surge_s: float, seed: int = 1) -> Simulation:
    """Simulate normal load followed by a surge."""
    loop = VirtualTimeLoop()
    try:
        world = Simulation(surge, loop, seed)
        loop.run_until_complete(world.run(surge_s))
        return world
    finally:
        loop.close()


if __name__ == "__main__":
    seconds = float(sys.argv[1]) if len(sys.argv) > 1 else 120
    print(f"{'':44} in 5 s  at all  saw the page  returning did  programs  crawlers/s  places")
    for title, each in SURGES.items():
        run = simulate(each, seconds)
        print(
            f"{title:44} {run.share('soon', 'people'):6.0%} {run.share('served', 'people'):7.0%}"
            f" {run.share('told', 'people'):13.0%} {run.share('returning told', 'returning'):13.0%}"
            f" {run.share('programs served', 'programs'):9.0%}"
            f" {run.counts['crawlers served'] / seconds:11.1f} {run.nodes[0].controller.limiter.limit:7}"
        )
