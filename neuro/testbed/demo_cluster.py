"""The two clusters of `neurocache test start --demo`, and its helper process.

The first cluster is the one that the user sees. The second is the plain cache of the race. It has
the same nodes, sizes and rules, but no prediction, learning or checks, so only those features can
make the waits differ.

The helper runs the origin, the simulated visitors, and a failover proxy each for the site and the
dashboard. It and the foreground command watch each other. When one of them exits, even by SIGKILL,
the other stops the cluster, including nodes that a later command has started.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config.demo_mode import DEMO_CLUSTER_PREFIX
from neuro.testbed import cluster_port_assignment
from neuro.testbed.cluster import READY_DEADLINE_S, LocalCluster
from neuro.testbed.cluster_state import ClusterLocation, ClusterState
from neuro.testbed.demo.origin import Origin
from neuro.testbed.demo.race import Race
from neuro.testbed.detached_processes import ProcessId
from neuro.testbed.errors import LocalClusterError, NotReady
from neuro.testbed.failover_proxy import start_failover_proxy
from neuro.testbed.http_client import fetch_json, has_discovered_all
from neuro.testbed.port_reservation import reserve_port

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.testbed.cluster_state import NodeState

NODE_COUNT: Final = 3
CACHE_MIB: Final = 24
SITE_PORT: Final = 8080
"""As with `serve` and `test start`, this port leads to node 1, unless that has been stopped."""
DASHBOARD_PORT: Final = 9010
"""The first port after those of a test cluster's nodes. 9000 is the origin in the quickstart."""
_POLL_S: Final = 0.2
_CONFIG: Final = """\
# The demo may run for days.
[log]
level = "warning"
history_age = "1h"

[[site]]
name = "demo"
hosts = ["*"]
origins = ["{origin}"]
recipe = "website"
{features}
# Browsers also send this site the cookies of other ports on localhost, which would count as logins.
# The only real login is the editor's.
[site.key]
ignored_cookies = ["*"]

[[site.bypass]]
cookies = ["demo_session"]

# The simulated visitors cannot decode Brotli.
[site.compression]
encodings = ["zstd", "gzip"]
"""
_WITH_FEATURES: Final = """
# The demo's origin has no rate limit.
[site.checks]
requests_per_s_max = 1000
"""
_WITHOUT_FEATURES: Final = """\
predictive_delivery = false

[site.checks]
origin_percent = 0

[[site.stale]]
outdated_max = "off"

[prediction]
enabled = false

[policy]
online_learning = false
adaptive_ttl = false
"""


def is_demo(state: ClusterState) -> bool:
    """Whether a saved cluster is a demo, whose data is disposable."""
    return f"cluster.name={DEMO_CLUSTER_PREFIX}{state.origin_port}" in state.nodes[0].command


def locate_plain_cache(demo: ClusterLocation) -> ClusterLocation:
    """Return the directory of a demo's plain cache, which is deleted with that of the demo."""
    return ClusterLocation("plain", demo.directory)


def _plan_cluster(
    location: ClusterLocation, nodes: list[NodeState], origin_port: int, features: str
) -> LocalCluster:
    """Write a cluster's configuration, with `features` as a part of its site."""
    state = ClusterState(
        name=location.name,
        origin_url=f"http://127.0.0.1:{origin_port}",
        memory=f"{CACHE_MIB}MiB",
        nodes=nodes,
    )
    location.directory.mkdir(exist_ok=True)
    config = _CONFIG.format(origin=state.origin_url, features=features)
    cluster = LocalCluster(location, state)
    cluster.prepare(f"{DEMO_CLUSTER_PREFIX}{origin_port}", config)
    return cluster


class Demo(NamedTuple):
    """A demo's two clusters, and the ports of its failover proxies."""

    cluster: LocalCluster
    plain_cache: LocalCluster
    site_port: int
    dashboard_port: int

    @classmethod
    def plan(
        cls, location: ClusterLocation, report: Callable[[str], None], *, has_auto_ports: bool
    ) -> Demo:
        """Choose ports and write the configuration. A port in use is reported and replaced."""

        def choose(port: int) -> int:
            if has_auto_ports:
                return reserve_port()
            if (chosen := cluster_port_assignment.prefer_port(port)) != port:
                report(f"port {port} is in use, so the demo uses {chosen} instead")
            return chosen

        nodes = cluster_port_assignment.plan_default(NODE_COUNT)
        for node in nodes:
            # The proxy takes the place of node 1, so that the site's address survives that node.
            node.edge = reserve_port() if node.edge == SITE_PORT else choose(node.edge)
            node.client, node.raft, node.admin, node.content = map(choose, node.ports[1:])
        origin_port = reserve_port()
        cluster = _plan_cluster(location, nodes, origin_port, _WITH_FEATURES)
        cluster.state.origin_port = origin_port  # This cluster starts the origin of both.
        plain_nodes = cluster_port_assignment.plan_free(NODE_COUNT)
        plain_location = locate_plain_cache(location)
        plain_cache = _plan_cluster(plain_location, plain_nodes, origin_port, _WITHOUT_FEATURES)
        return cls(cluster, plain_cache, choose(SITE_PORT), choose(DASHBOARD_PORT))

    def start(self) -> None:
        """Start all processes, and wait for the dashboard. The demo ends with the calling process.

        Raises:
            NotReady: A node or the helper did not start.
        """
        cluster, owner = self.cluster, ProcessId.of_current_process()
        numbers = (self.site_port, self.dashboard_port, owner.pid, owner.started_ticks)
        self.plain_cache.save()
        # The helper starts first, so that it stops all nodes if this process is killed.
        cluster.start(origin_role=("demo", str(cluster.location.directory), *map(str, numbers)))
        self._start_plain_cache()
        until_s = time.monotonic() + READY_DEADLINE_S
        while fetch_json(self.dashboard_port, "/api/v1/session") is None:
            if time.monotonic() > until_s or not cluster.state.origin.is_running():
                raise NotReady(f"the demo site did not start: {cluster.read_log_tail('demo')}")
            time.sleep(_POLL_S)

    def _start_plain_cache(self) -> None:
        for node in self.plain_cache.state.nodes:
            self.plain_cache.spawn_node(node.id)
            self.cluster.state.plain_cache.append(node.process)
            self.cluster.save()
        for node in self.plain_cache.state.nodes:
            self.plain_cache.wait_until_ready(node.id)

    def wait(self) -> None:
        """Block until `neurocache test stop` has stopped the demo.

        Raises:
            LocalClusterError: The helper exited for another reason. The demo has been stopped.
        """
        while self.cluster.state.origin.is_running():
            time.sleep(_POLL_S)
        log = self.cluster.read_log_tail("demo")
        if self.stop():
            raise LocalClusterError(f"the demo site exited: {log or 'it was ended by a signal'}")

    def stop(self) -> bool:
        """Wait for other commands, then stop the demo. Return False if it was already stopped."""
        location, until_s = self.cluster.location, time.monotonic() + 2 * READY_DEADLINE_S
        while location.exists() and time.monotonic() < until_s:
            with contextlib.suppress(LocalClusterError):
                if location.load().origin_port != self.cluster.state.origin_port:
                    return False  # A new cluster has taken the name.
                with location.locked():
                    LocalCluster.open(location).stop()
                return True
            time.sleep(_POLL_S)
        return False

    async def run_helper(self, owner: ProcessId) -> None:
        """Run the origin, the proxies and the visitors, and stop the demo once `owner` exits."""
        state = self.cluster.state
        edges = _list_edges(self.cluster)
        host = f"localhost:{self.site_port}"
        race = Race(edges, _list_edges(self.plain_cache), host, NODE_COUNT * CACHE_MIB << 20)
        site = await start_failover_proxy(self.site_port, edges)
        admin_ports = [node.admin for node in state.nodes]
        admin = await start_failover_proxy(self.dashboard_port, admin_ports, race.routes)
        with contextlib.closing(site), contextlib.closing(admin):
            async with asyncio.TaskGroup() as group:
                origin = group.create_task(Origin(state.origin_port).serve())
                visitors = group.create_task(self._run_race(race))
                while owner.is_running():
                    await asyncio.sleep(_POLL_S)
                visitors.cancel()
                await asyncio.to_thread(self.stop)
                origin.cancel()

    async def _run_race(self, race: Race) -> None:
        """Start once both clusters have formed. Their nodes reject every other origin."""
        for cluster in (self.cluster, self.plain_cache):
            while not await asyncio.to_thread(_has_formed, cluster):
                await asyncio.sleep(_POLL_S)
        await race.run()


def _has_formed(cluster: LocalCluster) -> bool:
    statuses = (cluster.status(node.id) for node in cluster.state.nodes)
    return any(has_discovered_all(each, NODE_COUNT) for each in statuses)


def _list_edges(cluster: LocalCluster) -> list[int]:
    return [node.edge for node in cluster.state.nodes]
