"""Replays a real log against live nodes, and compares the gain from PPO with the simulator's.

Run `python -m bench.freshness.replay --traces DIR [--program dist/neurocache]`. Two nodes get the
same requests, `--pace` times faster than logged, with a TTL that is shortened as much. One learns
and the other uses the baseline policy. Both have a budget of 1/1000 and prefetch nothing. The
origin changes its objects at the times inferred from the log, and the clients detect outdated
responses from the bodies. Exits with 1 if a target is missed.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import signal
import sys
import tempfile
import time
from bisect import bisect
from math import inf
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from bench.freshness import ablation, traces
from bench.freshness.ablation import TTL_S
from neuro.engine.http.dates import format_date
from neuro.learning.ppo.agent import FILE_NAME, decode_weights
from neuro.learning.ppo.learner import Learner
from neuro.learning.stale.budget import PROJECTED_ONE_IN
from neuro.learning.stale.change_history import DURATION, PAGE
from neuro.learning.train.policy.prediction_annotated_trace import annotate
from neuro.learning.train.policy.scenario_simulation import NO_PREFETCH
from tests.support.edge import Client
from tests.support.node_process import ServedNode, served
from tests.support.program import SOURCES
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.learning.train.policy.scenario_simulation import Scenario

ACTIVE_S_MAX: Final = 600
DIFFERENCE_MAX: Final = 3.0
SEEDS: Final = 5
_BODY_BYTES_MAX: Final = 256 << 10
_VERSION_BYTES: Final = 8
_MEDIA_TYPES: Final = (b"text/html", b"text/css", b"image/gif", b"application/pdf")


class LoggedSite:
    """An origin that serves a log's objects. Pages have no validator."""

    def __init__(self, scenario: Scenario, pace: int) -> None:
        self.scenario, self.pace, self.began_s = scenario, pace, time.monotonic()
        self.targets = [_encode_target(item.url) for item in scenario.traffic.objects]
        self._numbers = {target: number for number, target in enumerate(self.targets)}
        self.origin = ScriptedOrigin()
        self.origin.default = self._respond

    @property
    def now_s(self) -> float:
        """The current time on the log's clock."""
        first_s = self.scenario.traffic.requests[0].at_s
        return first_s + (time.monotonic() - self.began_s) * self.pace

    def version(self, number: int) -> int:
        return bisect(self.scenario.changes[number] or (), self.now_s)

    async def _respond(self, request: OriginRequest) -> None:
        number = self._numbers[request.target]
        item, version = self.scenario.traffic.objects[number], self.version(number)
        lines = [
            b"Cache-Control: max-age=%d" % (TTL_S // self.pace),
            b"Content-Type: " + _MEDIA_TYPES[item.kind],
            b"Date: " + format_date(int(time.time())),
            *([] if item.kind == PAGE else [b'ETag: "%d"' % version]),
        ]
        if request.get(b"if-none-match") == b'"%d"' % version:
            await request.respond(b"", *lines, status=b"304 Not Modified")
        else:
            size_bytes = max(_VERSION_BYTES, min(item.size_bytes, _BODY_BYTES_MAX))
            await request.respond((b"%d" % version).ljust(size_bytes), *lines)


class Visitors:
    """The clients of one node, and what they observe."""

    def __init__(self, node: ServedNode, site: LoggedSite) -> None:
        self.node, self._site = node, site
        self.is_hit: list[bool] = []
        self.outdated = 0
        self.idle: list[Client] = []

    @property
    def no_wait(self) -> float:
        """Percentage of the last third of the requests that did not wait for the origin."""
        return 100 * fmean(self.is_hit[len(self.is_hit) * 2 // 3 :])

    async def visit(self, number: int) -> None:
        edge, current = self.node.edge, self._site.version(number)
        client = self.idle.pop(0) if self.idle else None
        client = client or Client(*await asyncio.open_connection(edge.host, edge.port))
        client.send(b"GET", self._site.targets[number])
        reply = await client.read()
        if reply.get(b"connection") == b"close":
            client.close()
        else:
            self.idle.append(client)
        self.is_hit.append(b"; hit" in reply.cache_status)
        if b"stale-by-budget" in reply.cache_status:
            self.outdated += int(reply.body[:_VERSION_BYTES]) < current

    def read_status(self) -> dict[str, Any]:
        """Return the node's status of the duration decision."""
        learners = self.node.get_json("/api/v1/policy")[1]["learning"]["decisions"]
        return next(each for each in learners if each["name"] == DURATION.name)


async def send_requests(site: LoggedSite, learning: Visitors, baseline: Visitors) -> float | None:
    """Replay the log. Return the seconds until an updated learned policy was in effect, if ever."""
    site.began_s, active_s = time.monotonic(), None
    async with asyncio.TaskGroup() as tasks:
        for at, request in enumerate(site.scenario.traffic.requests):
            await asyncio.sleep(max(0.0, request.at_s - site.now_s) / site.pace)
            for each in (learning, baseline):
                tasks.create_task(each.visit(request.object_index))
            if active_s is None and at % 100 == 0:
                status = await asyncio.to_thread(learning.read_status)
                if status["policy"] == "learned" and status["updates"]:
                    active_s = time.monotonic() - site.began_s
    return active_s


async def measure(scenario: Scenario, program: Sequence[str], pace: int) -> dict[str, Any]:
    """Replay a scenario against a learning node and a baseline node, and return the results."""
    site = LoggedSite(scenario, pace)
    await site.origin.start()
    flags = ["--origin", site.origin.url, "--no-cluster", "--set", "prediction.enabled=false"]
    flags += ("--set", f"policy.outdated_max=1/{PROJECTED_ONE_IN}")
    with contextlib.ExitStack() as stack:
        directories = [Path(stack.enter_context(tempfile.TemporaryDirectory())) for _ in range(2)]
        learning, baseline = (
            Visitors(
                stack.enter_context(served(at, *flags, *more, memory="256MiB", program=program)),
                site,
            )
            for at, more in zip(
                directories,
                (
                    (),
                    (
                        "--set",
                        "policy.online_learning=false",
                    ),
                ),
                strict=True,
            )
        )
        active_s = await send_requests(site, learning, baseline)
        status = learning.read_status()
        for client in (*learning.idle, *baseline.idle):
            client.close()
        learning.node.signal(signal.SIGTERM)
        await asyncio.to_thread(learning.node.wait)
        file = directories[0] / "data" / FILE_NAME
        saved = decode_weights(file.read_bytes())[DURATION.name]["weights"]
    await site.origin.stop()
    await asyncio.sleep(0.1)  # Let the origin's handlers see that their connections are closed.
    moves = zip(saved, Learner(DURATION).network.get_weights(), strict=True)
    return {
        "learning": learning.no_wait,
        "baseline": baseline.no_wait,
        "outdated": 100 * max(learning.outdated, baseline.outdated) / len(learning.is_hit),
        "active_s": active_s,
        "updates": status["updates"],
        "learned_share": 100 * status["learned_samples"] / status["samples"],
        "moved": max(abs(new - old) for new, old in moves),
    }


def main(arguments: list[str] | None = None) -> int:
    """Run the replay from the command line, and return the exit code."""
    parser = argparse.ArgumentParser(prog="bench.freshness.replay", description=__doc__)
    parser.add_argument("--traces", type=Path, help="directory with the public traces")
    parser.add_argument("--site", choices=traces.SITES, default="nasa-august")
    parser.add_argument("--log", type=Path, help="an access log to replay instead")
    parser.add_argument("--program", type=Path, help="the single binary; default: the source tree")
    paces = [pace for pace in range(1, TTL_S + 1) if TTL_S % pace == 0]
    parser.add_argument("--pace", type=int, choices=paces, default=60, help="replay speed")
    options = parser.parse_args(arguments)
    if not (options.traces or options.log):
        parser.error("pass --traces DIR or --log FILE")
    visits, changed = (
        traces.load_log(options.log)
        if options.log
        else traces.load_site(options.site, options.traces)
    )
    traffic = annotate([visit._replace(is_learned=False) for visit in visits], (TTL_S,))[TTL_S]
    scenario = ablation.make_scenario("replay", traffic, changed)
    duration_s = (visits[-1].at_s - visits[0].at_s) / options.pace
    print(f"replaying {len(visits):,} requests in {duration_s:.0f} s", flush=True)
    program = (str(options.program.resolve()),) if options.program else SOURCES
    live = asyncio.run(measure(scenario, program, options.pace))
    baseline = ablation.simulate(scenario, "baseline", 0, NO_PREFETCH)["hits"]
    runs = [ablation.simulate(scenario, "auto", seed, NO_PREFETCH)["hits"] for seed in range(SEEDS)]
    gain, expected = live["learning"] - live["baseline"], fmean(runs) - baseline
    is_active = live["active_s"] is not None and live["active_s"] <= ACTIVE_S_MAX
    checks = {
        f"weights: {live['updates']} updates, largest change {live['moved']:.3f}": live["moved"]
        > 0,
        f"learned policy in effect after {live['active_s'] or inf:.0f} s, "
        f"for {live['learned_share']:.0f}% of the revalidations": is_active,
        f"no wait: live {live['baseline']:.1f} to {live['learning']:.1f}% ({gain:+.1f}), "
        f"simulated {baseline:.1f} to {fmean(runs):.1f}% ({expected:+.1f})": abs(gain - expected)
        <= DIFFERENCE_MAX,
        f"outdated: {live['outdated']:.3f}%": live["outdated"] <= 100 / PROJECTED_ONE_IN,
    }
    for text, is_met in checks.items():
        print("met   " if is_met else "MISSED", text)
    return int(not all(checks.values()))


def _encode_target(url: str) -> bytes:
    return quote("/" + url.removeprefix("/"), safe="/?=&,~+:").encode()


if __name__ == "__main__":
    sys.exit(main())
