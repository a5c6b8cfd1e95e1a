"""The nodes under test, and the shield that some sites use."""

from __future__ import annotations

import contextlib
import functools
import signal
from collections.abc import Callable, Sequence
from pathlib import Path

import tomli_w

from tests.applications.differential.sites import Table
from tests.support.cluster import Cluster
from tests.support.node_process import ServedNode, request, wait_until
from tests.support.proof_of_work import solve
from tests.support.purge_client import TOKEN
from tests.support.sharing import purge_everywhere


class Deployment:
    """One or more nodes that read the same configuration file."""

    def __init__(self, file: Path, sites: list[Table], **edge_settings: object) -> None:
        self.file = file
        self._document: Table = {
            "node": {"geo_file": "geo.mmdb", "asn_file": "geo.mmdb", "directories": ["releases"]},
            "edge": {"threads": 2, **edge_settings},
            "https": {"certificates": ["tls.pem"]},
            "admin": {"purge_token_file": "purge.token"},
            "site": sites,
        }
        self.nodes: dict[int, ServedNode] = {}
        file.with_name("purge.token").write_text(TOKEN)
        file.write_text(tomli_w.dumps(self._document))

    def start(
        self,
        stack: contextlib.ExitStack,
        program: Sequence[str],
        ports: Sequence[int],
        own_args: Callable[[int], Sequence[str]] = lambda _: (),
    ) -> None:
        """Start a node on each port. `stack` stops them."""
        cluster = Cluster(
            self.file.with_suffix(""),
            *("--config", str(self.file)),
            count=len(ports),
            node_args=lambda node: ("--edge", f"127.0.0.1:{ports[node - 1]}", *own_args(node)),
            threads=0,
            memory="256MiB",
            program=program,
        )
        stack.enter_context(cluster).start()
        self.nodes = cluster.nodes

    def fetch_pass(self, host: str) -> str:
        """Solve a site's challenge, and return the cookie once every node accepts it."""
        headers = {"Host": host}

        def is_accepted() -> bool:
            for node in self.nodes.values():
                response = request(node.edge, "GET", "/health", headers=headers)[1]
                if "detail=challenge" in response["cache-status"]:
                    headers["Cookie"] = solve(response["set-cookie"])
                    return False
            return True

        wait_until(is_accepted, "a pass for all nodes")
        return headers["Cookie"]

    def purge(self, *, is_soft: bool) -> None:
        purge_everywhere(self.nodes[1], list(self.nodes), all=True, soft=is_soft)

    def reload(self) -> None:
        """Change a timeout of every site, which replaces its origins and keeps its cache."""
        for site in self._document["site"]:
            site.setdefault("timeouts", {})["connect"] = "59s"
        self.file.write_text(tomli_w.dumps(self._document))
        for node in self.nodes.values():
            node.signal(signal.SIGHUP)
            wait_until(functools.partial(node.find, "configuration reloaded"), "the reload")

    def restart(self) -> None:
        for node in self.nodes.values():
            node.replace_worker()
            node.wait_until_ready()

    def list_errors(self) -> list[str]:
        """Return the errors in the nodes' logs."""
        lines = (line for node in self.nodes.values() for line in node.log())
        return [str(line) for line in lines if line["level"] == "error"]
