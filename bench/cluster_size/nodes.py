"""Counts the log entries and the CPU time of real nodes: idle, per purge and per site edit.

The exit code is 1 if a count exceeds its limit. Counts on etcd are entries of its own Raft log.
"""

from __future__ import annotations

import argparse
import contextlib
import io
import json
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from bench.cpu_time import cpu_time_us
from neuro.kvstore.driver.settings import DriverSettings
from tests.support import revisions
from tests.support.cluster import Cluster
from tests.support.etcd_server import enter_etcd
from tests.support.node_process import request, wait_until
from tests.support.program import SOURCES
from tests.support.purge_client import TOKEN
from tests.support.sharing import purge_everywhere

VOTERS_MAX: Final = 7
SETTLE_S, IDLE_S, POST_S = 6, 15, 5
PURGE_COUNT, EDIT_COUNT = 40, 2
ENTRIES_PER_PURGE_MAX, ENTRIES_PER_EDIT_MAX = 2, 6
HEADER: Final = """\
| Back end | Nodes | Entries while idle | per purge | per edit | per second of `POST`s \
| Idle CPU per node (ms/s) | CPU per node and purge (ms) | Purge (ms) |
|---|--:|--:|--:|--:|--:|--:|--:|--:|"""


class Cost(NamedTuple):
    entries: int
    cpu_ms_per_node: float
    elapsed_s: float


def measure(cluster: Cluster, work: Callable[[Cluster], object]) -> Cost:
    def count_entries() -> int:
        etcd, node = cluster.etcd, cluster.nodes[1]
        return etcd.read_log_index() if etcd else int(node.read_metric("store_last_index"))

    def read_cpu_ms() -> float:
        return sum(cpu_time_us(node.process.pid) for node in cluster.nodes.values()) / 1_000

    entries, cpu_ms, started_s = count_entries(), read_cpu_ms(), time.monotonic()
    work(cluster)
    elapsed_s, cpu_ms = time.monotonic() - started_s, read_cpu_ms() - cpu_ms
    time.sleep(1)  # Entries that follow the work count too.
    return Cost(count_entries() - entries, cpu_ms / len(cluster.nodes), elapsed_s)


def send_purges(cluster: Cluster) -> None:
    for number in range(PURGE_COUNT):
        urls = [f"http://{revisions.HOST}/{number}"]
        purge_everywhere(cluster.nodes[1], sorted(cluster.nodes), urls=urls)


def send_posts(cluster: Cluster) -> None:
    """Send about two requests per second to each node, evenly spread over time."""
    for number in range(2 * POST_S):
        for node in cluster.nodes.values():
            request(node.edge, "POST", f"/form/{number}", b"", {"Host": revisions.HOST})
            time.sleep(0.5 / len(cluster.nodes))


def edit_site(cluster: Cluster) -> None:
    """Edit the site, with a canary phase, and wait until every node runs the result."""
    for base in range(1, EDIT_COUNT + 1):
        site = {"hosts": [revisions.HOST, f"{base}.test"], "origins": [cluster.origin.url]}
        edit = {"base": base, "name": revisions.HOST, "site": site, "canary_s": 2}
        revisions.call_config_api(cluster, 1, "site", json.dumps(edit).encode())
        wait_for_revision(cluster, base + 1)


def wait_for_revision(cluster: Cluster, number: int) -> None:
    def is_active() -> bool:
        time.sleep(0.2)
        rows = revisions.read_history(cluster, 1)["nodes"]
        return [row["revision"] for row in rows] == [number] * len(cluster.nodes)

    wait_until(is_active, f"revision {number} on all nodes")


def start(cluster: Cluster, count: int) -> None:
    revisions.start_with_revision(cluster, revisions.site_table(cluster.origin))
    for node in range(len(cluster.ids) + 1, count + 1):
        if cluster.etcd:
            cluster.spawn(node)
        else:
            cluster.add_member(node, "--learner")
            cluster.spawn(node, "--join", members=(*cluster.ids, node))
        cluster.nodes[node - 1].wait_until_ready()
    cluster.wait_until_joined()
    wait_for_revision(cluster, 1)
    # Raft members compare their state hashes once after the last write.
    time.sleep(SETTLE_S + (0 if cluster.etcd else DriverSettings().compare_ms / 1_000))


def run(back_end: str, count: int, program: Sequence[str]) -> bool:
    """Print the row of one cluster, and return whether its counts are within the limits."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        etcd = enter_etcd(stack, directory, back_end)
        (token := directory / "purge.token").write_text(TOKEN)
        origin = stack.enter_context(revisions.running_origin())
        args, voters = ("--set", f"admin.purge_token_file={token}"), min(count, VOTERS_MAX)
        cluster = Cluster(directory, *args, count=voters, etcd=etcd, origin=origin, program=program)
        stack.enter_context(cluster)
        with contextlib.redirect_stdout(io.StringIO()):  # Each join prints all members.
            start(cluster, count)
        idle = measure(cluster, lambda _: time.sleep(IDLE_S))
        purges, posts, edits = (measure(cluster, f) for f in (send_purges, send_posts, edit_site))
    per_purge, per_edit = purges.entries / PURGE_COUNT, edits.entries / EDIT_COUNT
    print(
        f"| {back_end} | {count} | {idle.entries} | {per_purge:.1f} | {per_edit:.1f} "
        f"| {posts.entries / posts.elapsed_s:.1f} | {idle.cpu_ms_per_node / idle.elapsed_s:.1f} "
        f"| {purges.cpu_ms_per_node / PURGE_COUNT:.1f} "
        f"| {1_000 * purges.elapsed_s / PURGE_COUNT:.0f} |",
        flush=True,
    )
    is_cheap = per_purge <= ENTRIES_PER_PURGE_MAX and per_edit <= ENTRIES_PER_EDIT_MAX
    return is_cheap and not idle.entries


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 9, 21])
    back_ends = ["raft", "etcd"]
    parser.add_argument("--control-plane", nargs="+", choices=back_ends, default=back_ends)
    parser.add_argument("--program", type=Path, help="a single binary instead of the sources")
    args = parser.parse_args()
    program = [str(args.program.resolve())] if args.program else SOURCES
    print(HEADER)
    results = [run(each, count, program) for each in args.control_plane for count in args.nodes]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
