"""The cluster of `neurocache test start --demo`, and its helper process.

The helper runs the origin, the simulated visitors, and a failover proxy each for the site and the
dashboard. It and the foreground command watch each other. When one of them exits, even by SIGKILL,
the other stops the cluster, including nodes that a later command has started.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from string import ascii_letters
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config.demo_mode import DEMO_CLUSTER_PREFIX
from neuro.testbed import cluster_port_assignment
from neuro.testbed.cluster import READY_DEADLINE_S, LocalCluster
from neuro.testbed.cluster_state import ClusterState
from neuro.testbed.demo.origin import Origin
from neuro.testbed.demo.visitors import simulate_visitors
from neuro.testbed.detached_processes import ProcessId
from neuro.testbed.errors import LocalClusterError, NotReady
from neuro.testbed.failover_proxy import start_failover_proxy
from neuro.testbed.http_client import fetch_json, has_discovered_all
from neuro.testbed.port_reservation import reserve_port

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.server.reports.schemas import Status
    from neuro.testbed.cluster_state import ClusterLocation

NODE_COUNT: Final = 3
CACHE_MIB: Final = 24
SITE_PORT: Final = 8080
DASHBOARD_PORT: Final = 9000
_POLL_S: Final = 0.2
_CONFIG: Final = """\
# A fine-tuning job would occupy a core for minutes. PPO's online learning stays on.
[prediction]
training = false

# The demo may run for days.
[log]
level = "warning"
history_age = "1h"

[[site]]
name = "demo"
hosts = ["*"]
origins = ["{origin}"]
recipe = "website"

# Browsers also send this site the cookies of other ports on localhost, which look like logins.
# These patterns do not match the editor's cookie, `~session`.
[site.key]
ignored_cookies = {cookies}

# The demo's origin has no rate limit.
[site.checks]
requests_per_s_max = 1000

# The simulated visitors cannot decode Brotli.
[site.compression]
encodings = ["zstd", "gzip"]
"""


def is_demo(state: ClusterState) -> bool:
    """Whether a saved cluster is a demo, whose data is disposable."""
    return f"cluster.name={DEMO_CLUSTER_PREFIX}{state.origin_port}" in state.nodes[0].command


class Demo(NamedTuple):
    """A demo's cluster, and the ports of its failover proxies."""

    cluster: LocalCluster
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
            node.edge = SITE_PORT + node.id
            node.edge, node.client, node.raft, node.admin, node.content = map(choose, node.ports)
        port = reserve_port()
        state = ClusterState(
            name=location.name,
            origin_url=f"http://127.0.0.1:{port}",
            origin_port=port,
            memory=f"{CACHE_MIB}MiB",
            nodes=nodes,
        )
        config = location.directory / "neurocache.toml"
        cookies = json.dumps([f"{first}*" for first in f"_{ascii_letters}"])
        text = _CONFIG.format(origin=state.origin_url, cookies=cookies)
        config.write_text(text, encoding="utf-8")
        cluster = LocalCluster(location, state)
        cluster.prepare(f"{DEMO_CLUSTER_PREFIX}{port}", ("--config", str(config)))
        return cls(cluster, choose(SITE_PORT), choose(DASHBOARD_PORT))

    def start(self) -> None:
        """Start all processes, and wait for the dashboard. The demo ends with the calling process.

        Raises:
            NotReady: A node or the helper did not start.
        """
        cluster, owner = self.cluster, ProcessId.of_current_process()
        numbers = (self.site_port, self.dashboard_port, owner.pid, owner.started_ticks)
        cluster.start(origin_role=("demo", str(cluster.location.directory), *map(str, numbers)))
        until_s = time.monotonic() + READY_DEADLINE_S
        while fetch_json(self.dashboard_port, "/api/v1/session") is None:
            if time.monotonic() > until_s or not cluster.state.origin.is_running():
                raise NotReady(f"the demo site did not start: {cluster.read_log_tail('demo')}")
            time.sleep(_POLL_S)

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
        site = await start_failover_proxy(self.site_port, [node.edge for node in state.nodes])
        admin = await start_failover_proxy(self.dashboard_port, [n.admin for n in state.nodes])
        with contextlib.closing(site), contextlib.closing(admin):
            async with asyncio.TaskGroup() as group:
                origin = group.create_task(Origin(state.origin_port).serve())
                visitors = group.create_task(self._send_visitors())
                while owner.is_running():
                    await asyncio.sleep(_POLL_S)
                visitors.cancel()
                await asyncio.to_thread(self.stop)
                origin.cancel()

    async def _send_visitors(self) -> None:
        """Start once the cluster has formed. Its nodes reject every other origin."""
        state = self.cluster.state
        ports, host = [node.edge for node in state.nodes], f"localhost:{self.site_port}"
        while not any(has_discovered_all(each, len(ports)) for each in await self._read_statuses()):
            await asyncio.sleep(_POLL_S)
        await simulate_visitors(ports, host)

    async def _read_statuses(self) -> list[Status]:
        reads = (asyncio.to_thread(self.cluster.status, n.id) for n in self.cluster.state.nodes)
        return [each for each in await asyncio.gather(*reads) if each and "origins" in each]
