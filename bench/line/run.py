"""People before a weak origin while crawlers flood it, with the line and without.

Owns the waves, the bar and docs/benchmarks/overload.md. `make bench-line` runs it.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import sys
import time
from dataclasses import dataclass
from typing import Final

from bench.figures import PAGES
from bench.line.clients import try_clients
from bench.line.scene import BROWSER, CACHED, PATIENCE_S, Scene, open_scene

PEOPLE_PER_S: Final = 5
BAR_PER_S: Final = 60
SOON_S: Final = 5.0
SOON_SHARE_MIN: Final = 0.95
WAVES: Final = ((0, "auto"), (60, "off"), (25, "auto"), (60, "auto"), (200, "auto"))
"""Requests of crawlers a second, and the mode of the line."""
_OK, _BUSY = 200, 503
_INTRODUCTION: Final = """\
# The line: people before an origin that crawlers flood

A real node with its defaults before an origin with four workers of 200 ms. Five people a second
each want a page that is not cached; every second one is a regular. Each request of a crawler has an
address and a URL of its own. {seconds:.0f} s from the first crawler on, after {quiet_s:.0f} quiet
ones. People follow `Refresh`, keep cookies, run no script, and give up after 30 s. Made by
`make bench-line BENCH_ARGS=--write`.

The bar, up to 60 a second: 95 % within 5 s, and no page for regulars. Of a steeper wave more has
reached the origin before it is seen, and that is worked off first.

| crawlers/s | line | people | within 5 s | at all | median | saw the page | regulars who did \
| regulars, slowest | crawlers served | a hit, median |
|---:|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|
"""
_CLIENTS: Final = """
## Real clients in such a wave

Each from an address that the node has never seen. Crawlers that ask as scripts do leave new
visitors no place by chance, and stand where unknown programs stand.

| client | crawlers ask as | got | as promised |
|---|---|---|---|
"""


@dataclass(frozen=True)
class Visit:
    """Of one person."""

    is_regular: bool
    is_served: bool
    saw_page: bool
    took_s: float


@dataclass(frozen=True)
class Result:
    """Of one wave."""

    crawlers_per_s: int
    mode: str
    visits: list[Visit]
    crawlers: list[int]
    hits_s: list[float]
    is_touched: bool  # the line has looked at a request

    @property
    def soon_share(self) -> float:
        """Of people."""
        return statistics.mean(each.is_served and each.took_s <= SOON_S for each in self.visits)

    @property
    def is_good(self) -> bool:
        """Whether the bar holds, where there is one."""
        if not self.crawlers_per_s and self.is_touched:
            return False
        is_seen = any(each.saw_page for each in self.visits if each.is_regular)
        has_bar = self.mode == "auto" and self.crawlers_per_s <= BAR_PER_S
        return not has_bar or (self.soon_share >= SOON_SHARE_MIN and not is_seen)


async def visit(scene: Scene, regulars: list[str]) -> Visit:
    """Somebody opens a page that is not cached."""
    is_regular = bool(regulars) and scene.chance.random() < 0.5
    address = regulars.pop() if is_regular else scene.make_address()
    began_s, path, cookie, saw_page = time.monotonic(), f"/page/{address}", b"", False
    while True:
        answer = await scene.get(address, path, BROWSER + cookie)
        is_page = answer.status == _BUSY and b"refresh" in answer.fields
        if not is_page or time.monotonic() - began_s > PATIENCE_S:
            is_served = answer.status == _OK and path.encode() in answer.body
            return Visit(is_regular, is_served, saw_page, time.monotonic() - began_s)
        saw_page = True
        if given := answer.fields.get(b"set-cookie"):
            cookie = b"Cookie: %b\r\n" % given.partition(b";")[0]
        await asyncio.sleep(int(answer.fields[b"refresh"].partition(b";")[0]))


async def measure(crawlers_per_s: int, mode: str, seconds: float, quiet_s: float) -> Result:
    """One wave at a node of its own."""
    async with open_scene(mode) as scene:

        async def hit() -> float:
            began_s = time.monotonic()
            await scene.get("127.0.0.1", CACHED[0])
            return time.monotonic() - began_s

        regulars = [await scene.make_regular()]
        for _ in range(int(PEOPLE_PER_S * seconds)):
            regulars.append(await scene.make_regular())
            await asyncio.sleep(0.01)  # of a rush the node looks at a sample only
        await scene.send(lambda: visit(scene, []), PEOPLE_PER_S, quiet_s)
        visits, crawlers, hits_s = await asyncio.gather(
            scene.send(lambda: visit(scene, regulars), PEOPLE_PER_S, seconds),
            scene.send(scene.crawl, crawlers_per_s, seconds),
            scene.send(hit, PEOPLE_PER_S, seconds),
        )
        is_touched = any((await scene.describe_line())["counts"].values())
        return Result(crawlers_per_s, mode, visits, crawlers, hits_s, is_touched)


def render(result: Result) -> str:
    """A row of the table."""
    visits = result.visits
    regulars = [each for each in visits if each.is_regular]
    served_s = [each.took_s for each in visits if each.is_served]
    cells = (
        *(result.crawlers_per_s, result.mode, len(visits), f"{100 * result.soon_share:.1f} %"),
        f"{100 * len(served_s) / len(visits):.1f} %",
        f"{statistics.median(served_s or [0]):.1f} s",
        f"{100 * statistics.mean(each.saw_page for each in visits):.0f} %",
        f"{sum(each.saw_page for each in regulars)} of {len(regulars)}",
        f"{max((each.took_s for each in regulars), default=0):.1f} s",
        f"{result.crawlers.count(_OK):,} of {len(result.crawlers):,}",
        f"{1_000 * statistics.median(result.hits_s or [0]):.1f} ms",
    )
    return f"| {' | '.join(map(str, cells))} |\n"


def main() -> None:
    """Prints the page as it comes about."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=40)
    parser.add_argument("--quiet-seconds", type=float, default=8)
    parser.add_argument("--only", choices=("waves", "clients"))
    parser.add_argument("--judge", action="store_true", help="exit status 1 where the bar fails")
    parser.add_argument("--write", action="store_true", help="into docs/benchmarks/overload.md")
    options = parser.parse_args()
    parts: list[str] = []
    is_good = True

    def tell(text: str) -> None:
        parts.append(text)
        print(text, end="", flush=True)

    if options.only != "clients":
        tell(_INTRODUCTION.format(seconds=options.seconds, quiet_s=options.quiet_seconds))
        for per_s, mode in WAVES:
            result = asyncio.run(measure(per_s, mode, options.seconds, options.quiet_seconds))
            is_good = is_good and result.is_good
            tell(render(result))
    if options.only != "waves":
        tell(_CLIENTS)
        for name, wave, got, is_right in asyncio.run(try_clients()):
            is_good = is_good and bool(is_right)
            tell(f"| {name} | {wave} | {got} | {'yes' if is_right else 'NO'} |\n")
    if options.write:
        (PAGES / "overload.md").write_text("".join(parts), encoding="utf-8")
    sys.exit(options.judge and not is_good)


if __name__ == "__main__":
    main()
