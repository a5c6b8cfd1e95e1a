"""User latency during a crawler surge on a slow origin, with and without overload protection.

Run `make bench NAME=overload`.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import sys
import time
from dataclasses import dataclass
from typing import Final

from bench.overload.challenge import measure_challenge
from bench.overload.clients import check_clients
from bench.overload.scenario import BROWSER, CACHED, TIMEOUT_S, Scenario, open_scenario

PEOPLE_PER_S: Final = 5
BAR_PER_S: Final = 60
SOON_S: Final = 5.0
SOON_SHARE_MIN: Final = 0.95
SURGES: Final = ((0, "auto"), (60, "off"), (25, "auto"), (60, "auto"), (200, "auto"))
"""Crawler requests per second, and the overload protection mode."""
_OK, _BUSY = 200, 503
_INTRODUCTION: Final = """\
# Overload protection

A real node with default settings runs in front of an origin that has 4 workers and takes 200 ms
per request. Five users per second each request an uncached page; half of them are returning
clients. Crawlers flood the site, with a new address and URL for every request. The measurement
covers {seconds:.0f} s from the first crawler request, after {quiet_s:.0f} s of normal load.
Users follow `Refresh`, keep cookies, do not run JavaScript, and give up after 30 s.

Target, for up to 60 crawler requests/s: 95% of users are served within 5 s, and no returning
client sees the waiting page. In a steeper surge, more requests reach the origin before the
overload is detected, and the origin must process that backlog first. A node that is short of CPU
time misses the target, because its event loop does not prioritize requests.

Measured on {date}, at a load average of {load:.1f}.

| crawler requests/s | mode | users | served within 5 s | served | median wait \
| saw waiting page | returning clients that saw it | slowest returning client \
| crawlers served | median hit latency |
|---:|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|
"""
_CLIENTS: Final = """
## Real clients during a surge

Each client connects from an address that is new to the node. Crawlers that identify as scripts
have the same priority as unknown non-browser clients. In that case, new users do not get a slot
by chance.

| client | crawlers identify as | status codes | as expected |
|---|---|---|---|
"""


@dataclass(frozen=True)
class Visit:
    """The outcome of one user's page load."""

    is_returning: bool
    is_served: bool
    saw_page: bool
    took_s: float


@dataclass(frozen=True)
class Result:
    """The results of one traffic surge."""

    crawlers_per_s: int
    mode: str
    visits: list[Visit]
    crawlers: list[int]
    hits_s: list[float]
    is_touched: bool  # Overload protection has handled a request.

    @property
    def soon_share(self) -> float:
        """The fraction of users who received their page promptly."""
        return statistics.mean(each.is_served and each.took_s <= SOON_S for each in self.visits)

    @property
    def is_good(self) -> bool:
        """Whether the result meets its target, if it has one."""
        if not self.crawlers_per_s and self.is_touched:
            return False
        is_seen = any(each.saw_page for each in self.visits if each.is_returning)
        has_bar = self.mode == "auto" and self.crawlers_per_s <= BAR_PER_S
        return not has_bar or (self.soon_share >= SOON_SHARE_MIN and not is_seen)


async def visit(scenario: Scenario, returning_clients: list[str]) -> Visit:
    """Simulate one user who opens an uncached page."""
    is_returning = bool(returning_clients) and scenario.rng.random() < 0.5
    address = returning_clients.pop() if is_returning else scenario.make_address()
    began_s, path, cookie, saw_page = time.monotonic(), f"/page/{address}", b"", False
    while True:
        response = await scenario.get(address, path, BROWSER + cookie)
        is_page = response.status == _BUSY and b"refresh" in response.fields
        if not is_page or time.monotonic() - began_s > TIMEOUT_S:
            is_served = response.status == _OK and path.encode() in response.body
            return Visit(is_returning, is_served, saw_page, time.monotonic() - began_s)
        saw_page = True
        if given := response.fields.get(b"set-cookie"):
            cookie = b"Cookie: %b\r\n" % given.partition(b";")[0]
        await asyncio.sleep(int(response.fields[b"refresh"].partition(b";")[0]))


async def measure(crawlers_per_s: int, mode: str, seconds: float, normal_load_s: float) -> Result:
    """Measure one traffic surge against a new node."""
    async with open_scenario(mode) as scenario:

        async def hit() -> float:
            began_s = time.monotonic()
            await scenario.get("127.0.0.1", CACHED[0])
            return time.monotonic() - began_s

        returning_clients = [await scenario.make_returning_client()]
        for _ in range(int(PEOPLE_PER_S * seconds)):
            returning_clients.append(await scenario.make_returning_client())
            await asyncio.sleep(0.01)  # In a burst, the node only samples requests.
        await scenario.send(lambda: visit(scenario, []), PEOPLE_PER_S, normal_load_s)
        visits, crawlers, hits_s = await asyncio.gather(
            scenario.send(lambda: visit(scenario, returning_clients), PEOPLE_PER_S, seconds),
            scenario.send(scenario.crawl, crawlers_per_s, seconds),
            scenario.send(hit, PEOPLE_PER_S, seconds),
        )
        is_touched = any((await scenario.fetch_overload_status())["counts"].values())
        return Result(crawlers_per_s, mode, visits, crawlers, hits_s, is_touched)


def render(result: Result) -> str:
    """Format a result as a Markdown table row."""
    visits = result.visits
    returning_clients = [each for each in visits if each.is_returning]
    served_s = [each.took_s for each in visits if each.is_served]
    cells = (
        *(result.crawlers_per_s, result.mode, len(visits), f"{100 * result.soon_share:.1f}%"),
        f"{100 * len(served_s) / len(visits):.1f}%",
        f"{statistics.median(served_s or [0]):.1f} s",
        f"{100 * statistics.mean(each.saw_page for each in visits):.0f}%",
        f"{sum(each.saw_page for each in returning_clients)} of {len(returning_clients)}",
        f"{max((each.took_s for each in returning_clients), default=0):.1f} s",
        f"{result.crawlers.count(_OK):,} of {len(result.crawlers):,}",
        f"{1_000 * statistics.median(result.hits_s or [0]):.1f} ms",
    )
    return f"| {' | '.join(map(str, cells))} |\n"


def main() -> None:
    """Run the benchmark, printing the report incrementally."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=40)
    parser.add_argument("--quiet-seconds", type=float, default=8)
    parser.add_argument("--only", choices=("surges", "clients", "challenge"))
    parser.add_argument(
        "--check",
        action="store_true",
        help="exit with status 1 if a target is missed",
    )
    options = parser.parse_args()
    is_good = True

    def emit(text: str) -> None:
        print(text, end="", flush=True)

    if options.only in (None, "surges"):
        emit(
            _INTRODUCTION.format(
                seconds=options.seconds,
                quiet_s=options.quiet_seconds,
                date=time.strftime("%F"),
                load=os.getloadavg()[0],
            )
        )
        for per_s, mode in SURGES:
            result = asyncio.run(measure(per_s, mode, options.seconds, options.quiet_seconds))
            is_good = is_good and result.is_good
            emit(render(result))
    if options.only in (None, "clients"):
        emit(_CLIENTS)
        for name, wave, got, is_right in asyncio.run(check_clients()):
            is_good = is_good and bool(is_right)
            emit(f"| {name} | {wave} | {got} | {'yes' if is_right else 'NO'} |\n")
    if options.only in (None, "challenge"):
        text, is_met = asyncio.run(measure_challenge(options.quiet_seconds))
        is_good = is_good and is_met
        emit(text)
    sys.exit(options.check and not is_good)


if __name__ == "__main__":
    main()
