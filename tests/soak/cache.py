"""Replays logs against a node with a faulty origin: `python -m tests.soak.cache`.

Every response is checked byte for byte. A response framed as complete must be a complete version
that the origin has sent, and no staler than its Cache-Status states. The node's memory must stay
flat, and the node must stop cleanly without errors in its log. Ctrl-C ends the run early and
reports the result so far.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path
from typing import Final

from neuro.testbed.load.workload import read_trace
from tests.soak.cache_client import CheckingClient
from tests.soak.cache_node import CacheNode
from tests.soak.cache_record import PAGE, Record, Sample, add_up, render, tell
from tests.support.faulty_origin import FaultyOrigin

_TICK_S: Final = 0.2


def parse(words: list[str] | None = None) -> argparse.Namespace:
    """The options."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak.cache", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60.0, help="how long (default: 60)")
    parser.add_argument(
        "--traces",
        type=Path,
        help="a log, or a directory of logs; without: 50,000 synthetic requests",
    )
    parser.add_argument("--clients", type=int, default=24)
    parser.add_argument("--faults", type=float, default=0.15, help="fraction of faulty responses")
    parser.add_argument("--memory", default="32MiB", help="of the slab; smaller than the pages")
    parser.add_argument("--seed", type=int, default=0, help="of the choice of faults (0: any)")
    parser.add_argument(
        "--rest-while", type=Path, metavar="FILE",
        help="clients rest while this file exists, and the time does not count",
    )  # fmt: skip
    parser.add_argument(
        "--no-memory-check", action="store_true", help="do not limit resident memory"
    )
    parser.add_argument("--write", action="store_true", help="put the page into docs/benchmarks")
    return parser.parse_args(words)


def read_targets(path: Path | None, seed: int) -> tuple[list[bytes], list[str]]:
    """Return the request targets in order, each prefixed with its object number, and the log names."""
    if path is None:
        chance = random.Random(seed)
        pages = [int(chance.paretovariate(0.7)) % 20_000 for _ in range(50_000)]
        return [b"/%d/" % page for page in pages], ["synthetic"]
    logs = [path]
    if path.is_dir():
        logs = sorted(file for file in path.rglob("*") if file.is_file() and file.suffix != ".md")
    targets: dict[str, bytes] = {}
    found = []
    for log in logs:
        for recorded in read_trace(log):
            target = targets.get(recorded.path)
            if target is None:
                target = targets[recorded.path] = b"/%d%b" % (len(targets), recorded.path.encode())
            found.append(target)
    return found, [log.name for log in logs]


class Soak:
    """One run, with a node, its origin and the clients."""

    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        seed = options.seed or random.SystemRandom().randrange(1, 1 << 31)
        self._options = options
        self._targets, names = read_targets(options.traces, seed)
        self._position = 0
        self._may_send = asyncio.Event()
        self._is_over = self._is_stopped = False
        self.origin = FaultyOrigin(seed, options.faults)
        self.record = Record(names, options.memory, options.faults, seed, options.clients)
        self._directory = directory
        print(
            f"{len(self._targets):,} requests a round for {len(set(self._targets)):,} pages, "
            f"seed {seed}",
            flush=True,
        )

    async def run(self) -> int:
        """1 when a promise was broken."""
        asyncio.get_running_loop().add_signal_handler(signal.SIGINT, self._stop)
        await self.origin.start()
        node = CacheNode(self._directory, self.origin.port, self._options.memory)
        seed = self.record.seed
        visitors = [
            CheckingClient(node, self.origin, seed + at) for at in range(self._options.clients)
        ]
        try:
            await node.start()
            async with asyncio.TaskGroup() as group:
                for visitor in visitors:
                    group.create_task(self._visit(visitor))
                await self._watch(node, visitors)
            if not self._options.no_memory_check:
                self.record.check_memory()
            faults = await node.stop()
            assert not faults, "the node's log: " + "\n".join(faults[:20])
        except (AssertionError, ExceptionGroup) as error:
            for one in error.exceptions if isinstance(error, ExceptionGroup) else (error,):
                traceback.print_exception(one)
            print("\n".join(node.log().splitlines()[-20:]))
            print(f"FAILED; the same faults again: --seed {seed}", flush=True)
            return 1
        finally:
            for visitor in visitors:
                await visitor.close()
            await node.kill()
            await self.origin.close()
        page = render(self.record, visitors, self.origin.met)
        print(page)
        if self._options.write:
            PAGE.write_text(page, encoding="utf-8")
        resident = self.record.samples[-1].resident_bytes >> 20
        print(f"PASSED: {self._position} responses correct, resident memory {resident} MiB")
        return 0

    def _stop(self) -> None:
        self._is_stopped = True

    async def _visit(self, visitor: CheckingClient) -> None:
        while not self._is_over:
            if not self._may_send.is_set():
                await visitor.close()
                await self._may_send.wait()
                continue
            self._position += 1
            await visitor.send(self._targets[self._position % len(self._targets)])

    async def _watch(self, node: CacheNode, visitors: list[CheckingClient]) -> None:
        """Run the clients until time is up. Take ten samples, or one a minute in a long run."""
        run_s = 60 * self._options.minutes
        period_s = min(60.0, run_s / 10)
        requested_s, last_s = 0.0, time.monotonic()
        while requested_s < run_s and not self._is_stopped:
            file = self._options.rest_while
            is_resting = file is not None and file.exists()
            if is_resting and self._may_send.is_set():
                self._may_send.clear()
                self.record.bouts += 1
            elif not is_resting:
                self._may_send.set()
            await asyncio.sleep(min(_TICK_S, period_s))
            now_s = time.monotonic()
            requested_s += 0 if is_resting else now_s - last_s
            last_s = now_s
            if requested_s >= period_s * (len(self.record.samples) + 1):
                self.record.samples.append(
                    Sample(requested_s, self._position, node.resident_bytes())
                )
                words = tell(add_up(visitor.words for visitor in visitors))
                told = f"{node.resident_bytes() >> 20} MiB; {words}"
                print(f"{int(requested_s // 60)}:{int(requested_s % 60):02d} {told}", flush=True)
        if self._is_stopped:
            self.record.samples.append(Sample(requested_s, self._position, node.resident_bytes()))
        self._is_over = True
        self._may_send.set()


async def soak(options: argparse.Namespace, directory: Path) -> int:
    """The whole run; 1 when a promise was broken."""
    return await Soak(options, directory).run()


def main(words: list[str] | None = None) -> int:
    """Runs; exit code 1 when a promise was broken."""
    with tempfile.TemporaryDirectory(prefix="soak-cache-") as directory:
        return asyncio.run(soak(parse(words), Path(directory)))


if __name__ == "__main__":
    sys.exit(main())
