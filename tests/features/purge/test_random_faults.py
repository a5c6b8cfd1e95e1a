"""No copy from before an acknowledged write, purge or edit outlasts a fault of real nodes.

Each round changes the origin, and at once restarts, kills, reloads or damages a node. The origin is
the oracle. Its TTL is a day, so only an invalidation can replace a copy. A round looks at only some
of the URLs, so that the others must also outlast the later faults.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import resource
import signal
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import cycle
from typing import TYPE_CHECKING

import pytest

from tests.support.cluster import Cluster
from tests.support.etcd_server import enter_etcd
from tests.support.node_process import SLOW_POLL_S, ServedNode, request, wait_until
from tests.support.recording_origin import RecordedRequest, RecordingOrigin
from tests.support.seeds import choose_seed

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

pytestmark = pytest.mark.slow

SHOP, BLOG = "shop.test", "blog.test"
"""The shop has no recipe. The blog has background checks, which find the edits of its images."""
PRODUCTS = [f"/product/{number}" for number in range(12)]
IMAGES = [f"/image/{number}.png" for number in range(4)]
UNLISTED = [f"/tag/{number}.json" for number in range(4)]
URLS = [(SHOP, path) for path in PRODUCTS] + [(BLOG, path) for path in IMAGES + UNLISTED]
SHIELD = 9
"""The ID of the shield, which is no member."""
BULK_COUNT = 260
"""More write requests than a client's budget."""
DELAY_S_MAX = 150.0
"""The documented delays are at most a minute. The rest is for a slow host."""


class Site(RecordingOrigin):
    """An origin whose responses are their version numbers."""

    def __init__(self) -> None:
        super().__init__()
        self.versions = Counter[str]()
        self.default = self._respond

    def _respond(self, request: RecordedRequest) -> None:
        path = request.target.decode()
        if request.method != b"GET":
            order = json.loads(request.body)
            if order.get("is_held"):
                self.hold()
            self.versions.update(order["paths"])
            request.respond(b"saved", *(line.encode() for line in order.get("lines", ())))
        elif path == "/":
            request.respond(b"<html><main>front page</main></html>", b"Content-Type: text/html")
        elif path in PRODUCTS + IMAGES + UNLISTED:
            media_type = b"image/png" if path in IMAGES else b"application/json"
            request.respond(
                b"%d" % self.versions[path],
                b"Content-Type: " + media_type,
                b"Cache-Control: max-age=86400, stale-while-revalidate=86400",
                b"Surrogate-Key: " + request.target,
                b'Cache-Groups: "%b"' % request.target,
            )
        else:
            request.respond(b"", status=b"404 Not Found")


class Deployment:
    """The nodes under test, and the oldest version of each URL that they may still serve."""

    def __init__(self, cluster: Cluster, site: Site, layout: str, seed: int) -> None:
        self.cluster = cluster
        self.site = site
        self.layout = layout
        self.random = random.Random(seed)
        self.acknowledged = Counter[str]()
        self.log = [f"seed {seed}"]
        self._first_hosts = [""]

    # -- The nodes

    def start(self, number: int) -> None:
        self._configure(number)
        args = ["--config", str(self.cluster.make_directory(number) / "sites.toml")]
        args += ["--no-cluster"] if number == SHIELD else []
        self.cluster.spawn(number, *args)

    def _configure(self, number: int) -> None:
        text = ""
        for host, recipe in ((SHOP, ""), (BLOG, 'recipe = "website"\n')):
            prefixes = [""] if number == SHIELD else self._first_hosts
            hosts = json.dumps([prefix + host for prefix in prefixes])
            text += f'[[site]]\nhosts = {hosts}\norigins = ["{self.site.url}"]\n{recipe}'
            if self.layout == "shield" and number != SHIELD:
                text += f'shield = ["http://{self.shield_address}"]\n'
        (self.cluster.make_directory(number) / "sites.toml").write_text(text)

    def set_up(self) -> None:
        if self.layout == "shield":
            self.start(SHIELD)
            self.cluster.wait_until_ready()
            self.shield_address = self.cluster.nodes[SHIELD].edge
        for number in self.cluster.ids:
            self.start(number)
        self.cluster.wait_until_ready()

    def list_running(self) -> list[ServedNode]:
        return [node for number, node in self.cluster.nodes.items() if number != SHIELD]

    def get(self, node: ServedNode, host: str, path: str) -> tuple[int, bool]:
        """Return the version that a node serves, or -1 after an error, and whether it is a hit."""
        status, headers, body = request(node.edge, "GET", path, headers={"Host": host})
        return int(body) if status == 200 else -1, "; hit" in headers["cache-status"].split(",")[-1]

    def check(self, urls: list[tuple[str, str]]) -> None:
        def is_current(node: ServedNode, host: str, path: str) -> bool:
            return self.get(node, host, path)[0] >= self.acknowledged[path]

        for node in self.list_running():
            for host, path in urls:
                wait_until(
                    lambda: is_current(node, host, path),  # noqa: B023
                    f"{node.edge} has the new {host}{path} after {self.log}",
                    poll_s=SLOW_POLL_S,
                    deadline_s=DELAY_S_MAX,
                )

    def fill(self, urls: list[tuple[str, str]]) -> None:
        for node in self.list_running():
            for host, path in urls:
                wait_until(lambda: self.get(node, host, path)[1], f"a hit after {self.log}")  # noqa: B023

    # -- Changes

    def send(self, node: ServedNode, host: str, target: str, **order: object) -> None:
        headers = {"Host": host} | ({"Cookie": "session=1"} if host == BLOG else {})
        status, _, _ = request(node.edge, "POST", target, json.dumps(order).encode(), headers)
        if status == 200:
            for path in order["paths"]:  # type: ignore[attr-defined]
                self.acknowledged[path] = self.site.versions[path]

    def write(self, node: ServedNode, paths: list[str]) -> None:
        for path in paths:
            self.send(node, SHOP, path, paths=[path])

    def write_in_bulk(self, node: ServedNode, paths: list[str]) -> None:
        for number in range(BULK_COUNT):
            self.send(node, SHOP, f"/stock/{number}", paths=[])
        self.write(node, paths)

    def announce(self, node: ServedNode, paths: list[str]) -> None:
        line = "X-Cache-Invalidate: " + ", ".join(paths)
        self.send(node, SHOP, "/save", paths=paths, lines=[line])

    def invalidate_groups(self, node: ServedNode, paths: list[str]) -> None:
        line = "Cache-Group-Invalidation: " + ", ".join(map(json.dumps, paths))
        self.send(node, SHOP, "/save", paths=paths, lines=[line])

    def edit(self, node: ServedNode, paths: list[str]) -> None:
        self.send(node, BLOG, "/admin/save", paths=paths)

    def purge(self, node: ServedNode, paths: list[str]) -> None:
        self.site.versions.update(paths)
        urls = [f"http://{SHOP}{path}" for path in paths]
        document = self.random.choice([{"urls": urls}, {"prefixes": urls}, {"tags": paths}])
        headers = node.read_operator_headers()
        body = json.dumps(document).encode()
        if request(node.admin, "POST", "/api/v1/purge", body, headers)[0] == 200:
            for path in paths:
                self.acknowledged[path] = self.site.versions[path]

    # -- Faults. Each makes its change at the worst moment.

    def restart(self, number: int, change: Callable[[], None]) -> None:
        """Change something before a restart, and write while the old process drains."""
        node, path = self.cluster.nodes[number], self.random.choice(PRODUCTS)
        self.site.held.clear()
        self.site.gate.clear()
        with ThreadPoolExecutor(1) as pool:
            write = pool.submit(self.send, node, SHOP, path, paths=[path], is_held=True)
            assert self.site.held.wait(DELAY_S_MAX)
            change()
            node.replace_worker()
            self.get(node, SHOP, path)
            self.site.gate.set()
            write.result()

    def stop(self, number: int, change: Callable[[], None]) -> None:
        change()
        self.cluster.stop(number)

    def kill(self, number: int, change: Callable[[], None]) -> None:
        change()
        self.cluster.kill(number)

    def crash_worker(self, number: int, change: Callable[[], None]) -> None:
        change()
        self.cluster.nodes[number].replace_worker(signal.SIGKILL)

    def fill_disk_and_kill(self, number: int, change: Callable[[], None]) -> None:
        pid = self.cluster.nodes[number].process.worker_pid
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (1, resource.RLIM_INFINITY))
        self.kill(number, change)

    def damage_records(self, number: int, change: Callable[[], None]) -> None:
        self.stop(number, change)
        for name in self.random.choice([("site-changes", "site-settings"), ("arena",)]):
            file = self.cluster.make_directory(number) / "data" / name
            if self.random.random() < 0.5:
                file.unlink()
            else:
                os.truncate(file, file.stat().st_size // 2)

    def change_hosts(self, _number: int, change: Callable[[], None]) -> None:
        change()
        self._first_hosts = [""] if len(self._first_hosts) > 1 else ["www.", ""]
        for number in self.cluster.ids:
            self._configure(number)
            node = self.cluster.nodes[number]
            headers = node.read_operator_headers()
            assert request(node.admin, "POST", "/api/v1/config/reload", b"{}", headers)[0] == 200

    def stop_shield(self, _number: int, change: Callable[[], None]) -> None:
        self.cluster.stop(SHIELD)
        change()
        self.start(SHIELD)
        self.cluster.wait_until_ready()

    # -- Rounds

    def play(self, change: Callable[..., None], fault: Callable[..., None]) -> None:
        number = self.random.choice(self.cluster.ids)
        host, paths = (BLOG, IMAGES + UNLISTED) if change == self.edit else (SHOP, PRODUCTS)
        paths = self.random.sample(paths, 4)
        self.log.append(f"{change.__name__} and {fault.__name__} on node {number}")
        self.check([(host, path) for path in paths])
        self.fill([(host, path) for path in paths])
        second = int(time.time())  # A cutoff applies to a copy only when its second has ended.
        wait_until(lambda: time.time() > second + 1, "the next second")
        fault(number, lambda: change(self.cluster.nodes[number], paths))
        if host == SHOP:  # The others must not depend on the return of a failed node.
            self.check([(host, paths[0])])
        if number not in self.cluster.nodes:
            self.start(number)
        self.cluster.wait_until_ready()
        # On one node, these have no delay. test_lost_invalidations.py tests the other delays.
        is_immediate = change in (self.write, self.purge) and len(self.cluster.ids) == 1
        for node in self.list_running() if is_immediate else ():
            assert self.get(node, host, paths[1])[0] >= self.acknowledged[paths[1]], self.log
        self.check([(host, paths[1])])


@contextlib.contextmanager
def deploy(directory: Path, layout: str, seed: int) -> Iterator[Deployment]:
    with contextlib.ExitStack() as stack:
        site = stack.enter_context(contextlib.closing(Site()))
        etcd = enter_etcd(stack, directory, "etcd" if layout == "etcd" else "raft")
        count = 3 if layout in ("cluster", "etcd") else 1
        cluster = stack.enter_context(Cluster(directory, count=count, etcd=etcd))
        deployment = Deployment(cluster, site, layout, seed)
        deployment.set_up()
        yield deployment


@pytest.mark.usefixtures("crashes_expected")
@pytest.mark.real_deadlines
@pytest.mark.parametrize(
    "layout", ["single", "cluster", "shield", pytest.param("etcd", marks=pytest.mark.needs("etcd"))]
)
def test_no_acknowledged_change_is_lost(tmp_path: Path, layout: str) -> None:
    with deploy(tmp_path, layout, choose_seed(1)) as nodes:
        faults = [nodes.restart, nodes.stop, nodes.kill, nodes.crash_worker]
        faults += [nodes.fill_disk_and_kill, nodes.damage_records, nodes.change_hosts]
        faults += [nodes.stop_shield if layout == "shield" else nodes.kill]
        changes = [nodes.write, nodes.write, nodes.write_in_bulk, nodes.announce]
        changes += [nodes.invalidate_groups, nodes.purge, nodes.edit, nodes.edit]
        nodes.random.shuffle(faults)
        nodes.random.shuffle(changes)
        for change, fault in zip(changes, faults, strict=True):
            nodes.play(change, fault)
        nodes.check(URLS)
        assert nodes.acknowledged.total() >= 4 * (len(changes) - 1), nodes.log


@pytest.mark.parametrize("layout", ["single", "cluster"])
def test_ordinary_restart_keeps_all_hits(tmp_path: Path, layout: str) -> None:
    with deploy(tmp_path, layout, 1) as nodes:
        # One of three members watches the blog.
        for fault, number in zip(
            (nodes.restart, nodes.stop, nodes.restart), cycle(nodes.cluster.ids)
        ):
            nodes.fill(URLS)
            probe_count = nodes.site.count(b"/")
            fault(number, partial(nodes.write, nodes.cluster.nodes[number], ["/cart"]))
            if number not in nodes.cluster.nodes:
                nodes.start(number)
            nodes.cluster.wait_until_ready()
            wait_until(lambda: nodes.site.count(b"/") > probe_count + 1, "a sweep")  # noqa: B023
            for node in nodes.list_running():
                misses = [url for url in URLS if not nodes.get(node, *url)[1]]
                assert [path for _, path in misses if not nodes.acknowledged[path]] == []
                assert not node.find("invalidations may be lost, revalidating the site")
