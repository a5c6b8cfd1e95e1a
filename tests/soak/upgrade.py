"""Upgrades a cluster from an earlier build, one node at a time and under traffic.

With one and then two of three nodes upgraded, each version must pass on what the other one starts:

- purges, the invalidations of writes, and changes of the configuration, with each version as the
  Raft leader;
- edits that only the background checks find. The site's watcher is the second node to be upgraded,
  so each version has that role once.

An upgraded node must not take a copy that only the earlier rules share, and no request may fail.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple

from neuro.testbed.demo.origin import make_response
from tests.support import balancer
from tests.support.cluster import Cluster
from tests.support.etcd_server import enter_etcd
from tests.support.node_process import SLOW_POLL_S, request, wait_until
from tests.support.program import SOURCES, make_previous_program
from tests.support.recording_origin import RecordedRequest, RecordingOrigin

BLOG, SHOP, RULES = "blog.test", "shop.test", "rules.test"
SITES = {
    BLOG: 'recipe = "wordpress"',
    SHOP: "",
    RULES: '[[site.ttl]]\nttl = "1h"',
    balancer.HOST: "",
}
"""The versions share only the copies of the sites without TTL rules."""
POSTS = tuple(f"/post-{number}/" for number in range(6))
"""The blog's pages, with a TTL from the origin that outlasts a run."""
PAGES = tuple(f"/page-{number}/" for number in range(6))
"""Its pages without a TTL, which a node caches only if it knows that the sitemap lists them."""
LOGO = "/logo.png"
NEW_SETTING = {"key": {"ignored_fields": ["timestamp"]}}
"""Version 0.8 does not know it."""
EDIT_S = 90
"""The checks promise a minute once they run. The rest is for a node that has just started."""
SAMPLE_COUNT = 12
"""Enough URLs for each node to own some."""


class Reply(NamedTuple):
    status: int
    body: bytes
    cache_status: str


class Origin:
    """The content of all sites. A body has the version of its URL."""

    def __init__(self) -> None:
        self.versions = Counter[tuple[str, str]]()
        self._numbers = itertools.count()

    def render(self, host: str, path: str) -> bytes:
        text = f"<html><body><p>{path} is {'very ' * self.versions[host, path]}good</p>"
        if path == "/":
            text += "".join(f"<p>{'New ' * self.versions[host, each]}post</p>" for each in POSTS)
        return text.encode()

    def respond(self, sent: RecordedRequest) -> None:
        host, path = (sent.get(b"Host") or b"").decode(), sent.target.decode()
        html = b"Content-Type: text/html"
        if host == balancer.HOST:
            head, body, _ = make_response(path)
            sent.send(head + body)
        elif sent.method == b"POST":
            self.versions[host, path] += 1
            sent.respond(b"saved")
        elif path == "/sitemap.xml":
            listed = ("/", *POSTS, *PAGES)
            sent.respond("".join(f"http://{host}{each}\n" for each in listed).encode())
        elif path in PAGES:
            sent.respond(self.render(host, path), html)
        elif path == "/robots.txt":
            sent.respond(b"User-agent: *\n")
        elif path.startswith("/private/"):
            # The blog does not publish this page, and `Pragma` is the other site's only protection.
            lines = [b"Pragma: no-cache"] if host == RULES else []
            sent.respond(b"rendering %d" % next(self._numbers), html, *lines)
        else:
            kind = b"Content-Type: image/png" if path == LOGO else html
            sent.respond(self.render(host, path), kind, b"Cache-Control: max-age=86400")


class Run:
    """The nodes, and the checks of a cluster with two versions."""

    def __init__(self, cluster: Cluster, origin: Origin) -> None:
        self.cluster, self.origin = cluster, origin
        self.upgraded: list[int] = []
        self._numbers = itertools.count()
        self._started_s = time.monotonic()

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self._started_s:5.0f} s: {text}", flush=True)

    def describe(self, node: int) -> str:
        return f"{'new' if node in self.upgraded else 'old'} node {node}"

    def send(self, node: int, host: str, path: str, method: str = "GET") -> Reply:
        edge = self.cluster.nodes[node].edge
        status, headers, body = request(edge, method, path, headers={"Host": host})
        return Reply(status, body, headers.get("cache-status", ""))

    def post(self, node: int, path: str, /, **document: Any) -> tuple[int, Any]:
        served = self.cluster.nodes[node]
        body, headers = json.dumps(document).encode(), served.read_operator_headers()
        status, _, reply = request(served.admin, "POST", f"/api/v1/{path}", body, headers)
        return status, json.loads(reply)

    def find_watcher(self) -> int:
        """Return the blog's watcher, once all nodes agree on it."""
        watchers = set[int]()

        def agree() -> bool:
            watchers.clear()
            for node in self.cluster.ids:
                check = self.post(node, "explain", url=f"http://{BLOG}/")[1].get("check")
                watchers.add(check["watcher"] if check else 0)
            return len(watchers) == 1 and 0 not in watchers

        _wait(agree, "all nodes reach the same watcher")
        return watchers.pop()

    def upgrade(self, node: int) -> None:
        self.check_log(node)
        self.cluster.stop(node)
        self.cluster.spawn(node, program=SOURCES)
        self.cluster.wait_until_joined()
        self.upgraded.append(node)
        self.say(f"upgraded node {node}")

    def check_log(self, node: int) -> None:
        errors = [each for each in self.cluster.nodes[node].log() if "exception" in each]
        assert not errors, errors[0]

    def transfer_leadership(self, node: int) -> None:
        def leads() -> bool:
            self.post(node, "members/transfer", node=node)
            return bool(self.cluster.read_status(node)["store"]["role"] == "leader")

        _wait(leads, f"node {node} leads")
        self.say(f"{self.describe(node)} leads")

    # -- Checks.

    def cache_everywhere(self, host: str, *paths: str) -> None:
        for node, path in itertools.product(self.cluster.ids, paths):
            _wait(
                lambda node=node, path=path: "; hit" in self.send(node, host, path).cache_status,
                f"{self.describe(node)} caches {host}{path}",
            )

    def cache_pages_without_ttl(self) -> None:
        if self.find_watcher() in self.upgraded:
            self.cache_everywhere(BLOG, *PAGES)
            return
        # A watcher of 0.8 does not pass on the sitemap.
        for node in self.cluster.ids:
            statuses = [self.send(node, BLOG, path).cache_status for path in PAGES * 4]
            count = sum("; hit" in each for each in statuses[-len(PAGES) :])
            self.say(
                f"{self.describe(node)} has cached {count} of {len(PAGES)} pages without a TTL"
            )

    def wait_until_current(self, host: str, *paths: str, deadline_s: float = 15) -> None:
        """Wait until all nodes serve what the origin has now."""
        end_s = time.monotonic() + deadline_s
        while outdated := [
            f"{self.describe(node)}: {host}{path}"
            for node, path in itertools.product(self.cluster.ids, paths)
            if self.send(node, host, path).body != self.origin.render(host, path)
        ]:
            assert time.monotonic() < end_s, f"outdated after {deadline_s} s: {outdated}"
            time.sleep(SLOW_POLL_S)

    def check_invalidations(self, node: int) -> None:
        """Purge one page and write to another, through this node."""
        for host in (BLOG, SHOP):
            purged, written = (f"/item-{next(self._numbers)}/" for _ in range(2))
            self.cache_everywhere(host, purged, written)
            self.origin.versions[host, purged] += 1
            urls = [f"http://{host}{purged}"]
            _wait(lambda urls=urls: self.post(node, "purge", urls=urls)[0] == 200, "a purge")
            assert self.send(node, host, written, "POST").status == HTTPStatus.OK
            self.wait_until_current(host, purged, written)

    def wait_for_rollout(self) -> int:
        """Return the active revision, once all nodes know it and no other is being rolled out."""

        def read_states() -> set[tuple[int, int]]:
            nodes = self.cluster.nodes.values()
            histories = [each.get_private_json("/api/v1/config/history") for each in nodes]
            return {(each["stable"], each["next"]) for each in histories}

        _wait(lambda: [upcoming for _, upcoming in read_states()] == [0], "the rollout ends")
        return read_states().pop()[0]

    def add_site(self, node: int, **settings: Any) -> tuple[str, int, Any]:
        """Return the new site's host, and the response to the change."""
        host = f"site-{next(self._numbers)}.test"
        site = {"hosts": [host], "origins": [self.cluster.origin.url], **settings}
        base = self.wait_for_rollout()
        return host, *self.post(node, "config/site", base=base, canary_s=2, site=site)

    def check_configuration(self, node: int) -> None:
        host, status, reply = self.add_site(node, recipe="wordpress")
        assert status < HTTPStatus.BAD_REQUEST, reply
        self.wait_until_current(host, "/", deadline_s=60)

    def check_new_setting(self, node: int) -> None:
        """A revision that the earlier version may not know takes effect on all nodes or on none."""
        host, *_ = self.add_site(node, **NEW_SETTING)
        self.wait_for_rollout()

        def list_outcomes() -> set[bool]:
            return {self.send(each, host, "/").status == HTTPStatus.OK for each in self.cluster.ids}

        _wait(lambda: len(list_outcomes()) == 1, "all nodes or none have the site")
        is_active = list_outcomes().pop()
        assert is_active or len(self.upgraded) < len(self.cluster.ids)
        self.say(f"a revision with a new setting is {'active' if is_active else 'rejected'}")

    def check_edits(self) -> None:
        """Edit two pages and replace a file, and then change all pages, without telling any node."""
        edited = (POSTS[len(self.upgraded)], PAGES[len(self.upgraded)], LOGO)
        for name, paths in (("an edit", edited), ("a deployment", ("/", *POSTS, *PAGES))):
            self.cache_everywhere(BLOG, "/", LOGO, *POSTS)
            self.cache_pages_without_ttl()
            self.origin.versions.update((BLOG, path) for path in paths)
            started_s = time.monotonic()
            self.wait_until_current(BLOG, "/", *paths, deadline_s=EDIT_S)
            self.say(f"{name} has reached all nodes in {time.monotonic() - started_s:.0f} s")

    def check_private_pages(self) -> None:
        """Let the earlier version cache pages that this one does not share."""
        earlier = [node for node in self.cluster.ids if node not in self.upgraded]
        cached_count = 0
        for host, _ in itertools.product((BLOG, RULES), range(SAMPLE_COUNT)):
            path = f"/private/{next(self._numbers)}/"
            replies = [self.send(node, host, path) for node in earlier * 4]
            cached_count += any("; hit" in each.cache_status for each in replies)
            for node in self.upgraded:
                reply = self.send(node, host, path)
                assert reply.status == HTTPStatus.OK, reply
                assert reply.body not in {each.body for each in replies}, (host, path, reply)
        self.say(f"no new node has taken any of the {cached_count} private pages of the old ones")

    def check_sharing(self, node: int, other: int) -> None:
        def is_shared() -> bool:
            path = f"/item-{next(self._numbers)}/"
            return f"detail=peer-{other}" in self.send(node, SHOP, path).cache_status

        _wait(is_shared, f"{self.describe(node)} fetches from {self.describe(other)}")

    def check_versions(self) -> None:
        pair = self.upgraded[-1], min(set(self.cluster.ids) - set(self.upgraded))
        self.say(f"{self.describe(self.find_watcher())} watches")
        self.check_sharing(*pair)
        self.check_sharing(*reversed(pair))
        self.check_private_pages()
        self.check_edits()
        self.check_new_setting(pair[0])
        for leader in [None] if self.cluster.etcd else pair:
            if leader is not None:
                self.transfer_leadership(leader)
            for node in pair:
                self.check_invalidations(node)
                self.check_configuration(node)
                self.say(f"purges, writes and a new site through {self.describe(node)} work")


def _wait(is_true: Callable[[], object], what: str) -> None:
    wait_until(is_true, what, poll_s=SLOW_POLL_S)


@contextlib.contextmanager
def start_run(directory: Path, control_plane: str, program: Sequence[str]) -> Iterator[Run]:
    """Yield a cluster of three nodes that run `program`."""
    with contextlib.ExitStack() as stack:
        etcd = enter_etcd(stack, directory, control_plane)
        server, origin = stack.enter_context(RecordingOrigin()), Origin()
        server.default = origin.respond
        args = ("--set", f"node.drain_delay={balancer.DRAIN_DELAY}")
        cluster = Cluster(
            directory, *args, etcd=etcd, origin=server, program=program, memory="64MiB"
        )
        stack.enter_context(cluster)
        text = "".join(
            f'[[site]]\nhosts = ["{host}"]\norigins = ["{server.url}"]\n'
            f'public_url = "http://{host}"\npeer_scope = "cluster"\n{settings}\n'
            for host, settings in SITES.items()
        )
        for node in cluster.ids:
            (cluster.make_directory(node) / "neurocache.toml").write_text(text)
        cluster.start()
        cluster.wait_until_joined()
        yield Run(cluster, origin)


def soak(directory: Path, control_plane: str, program: Sequence[str]) -> int:
    """Upgrade all nodes, and return the number of requests of the traffic. Raises AssertionError."""

    def choose_page() -> balancer.Page:
        return balancer.Page(f"/page/{int(random.paretovariate(0.3))}", 3_000)

    with start_run(directory, control_plane, program) as run:
        watcher = run.find_watcher()
        first, last = (node for node in run.cluster.ids if node != watcher)
        run.cache_everywhere(BLOG, "/", LOGO, *POSTS)
        with balancer.Balancer(run.cluster, choose_page).running(2) as traffic:
            for node in (first, watcher):
                run.upgrade(node)
                _wait(lambda: run.find_watcher() == watcher, "the watcher has its role")
                run.check_versions()
            run.upgrade(last)
            run.check_invalidations(last)
            run.check_new_setting(last)
        assert not traffic.failures, traffic.failures[:5]
        for node in run.cluster.ids:
            run.check_log(node)
        return traffic.served.total()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak.upgrade", description=__doc__)
    parser.add_argument("tree", type=Path, help="what packaging/release/build_previous.sh prints")
    parser.add_argument("--control-plane", choices=("raft", "etcd"), help="default: both")
    options = parser.parse_args()
    for control_plane in [options.control_plane] if options.control_plane else ("raft", "etcd"):
        directory = Path(tempfile.mkdtemp(prefix="neurocache-upgrade-"))
        print(f"{control_plane}: running in {directory}, which is kept after a failure", flush=True)
        count = soak(directory, control_plane, make_previous_program(options.tree))
        shutil.rmtree(directory)
        print(f"PASS: {control_plane}, {count} requests without a failure", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
