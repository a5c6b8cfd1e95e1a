"""Starts the shop, the nodes and the browser, and compares each visit with and without a node."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path

from playwright.async_api import Browser

from tests.applications.browser.permitted import (
    PERMITTED,
    Difference,
    reduced_requests,
    repeated_navigations,
)
from tests.applications.browser.proxies import run_proxy
from tests.applications.browser.shop import PAGES, Shop
from tests.applications.browser.visitor import Observation, Route, perform
from tests.applications.browser.visits import DOMAINS, DOWNLOAD_SITES, RECIPE_SITES, SITES, Visit
from tests.applications.differential.deployment import Deployment
from tests.applications.differential.sites import write_files
from tests.support.certificates import make_certificate
from tests.support.node_process import request
from tests.support.ports import reserve_ports
from tests.support.purge_client import purge
from tests.web.browser import find_key_digest, open_browser

COMPARED = ("url", "headings", "color", "result", "requests")
CONCURRENT_VISITS = 4
CHROMIUM = "chromium-headless-shell"
"""In this build of Chromium, a new profile takes much less CPU time."""
DIRECT = "none"
"""Takes the place of a proxy's name if browsers connect to the nodes."""
REDIRECTING_NODE_COUNT = 2
"""The nodes of a cluster of this size have public URLs."""


class Comparison:
    """Runs visits, and collects their unlisted differences."""

    def __init__(
        self,
        browser: Browser,
        shop: Shop,
        cluster: Deployment,
        open_ports: Callable[[str, int], dict[str, int]],
    ) -> None:
        self._browser, self._shop, self._open_ports = browser, shop, open_ports
        self._nodes = itertools.cycle(cluster.nodes.items())
        self._public_ports = {_name_node(n): node.edge.port for n, node in cluster.nodes.items()}
        self._addresses = (str(IPv4Address("127.3.0.1") + 256 * n) for n in itertools.count())
        self.counts = Counter[str]()
        """Visits, compared steps, the ways in which pages arrived, and permitted differences."""
        self.failures: list[str] = []

    async def run(self, visits: Iterable[Visit], proxy: str = DIRECT) -> None:
        """Run the visits through a proxy. Consecutive ones go to different nodes."""
        remaining = iter(visits)

        async def work() -> None:
            for visit in remaining:
                await self._run_visit(visit, proxy)

        await asyncio.gather(*(work() for _ in range(CONCURRENT_VISITS)))

    async def _run_visit(self, visit: Visit, proxy: str) -> None:
        number, node = next(self._nodes)
        host, port = (
            visit.site.get_host(visit.scheme),
            self._open_ports(proxy, number)[visit.scheme],
        )
        ports = {host: port, **self._public_ports}
        visit = replace(visit, name=f"{visit.name} (node {number}, proxy: {proxy})")
        routes = (
            Route(next(self._addresses), {}),
            Route(next(self._addresses), ports, lambda url: purge(node, urls=[url])),
        )
        direct, proxied = [await perform(self._browser, self._shop, visit, each) for each in routes]
        self.counts["visits"] += 1
        for index, pair in enumerate(zip(direct, proxied, strict=False)):
            self.counts.update(["steps", *proxied[index].events])
            if not self._compare(visit, *pair, proxied[:index]):
                break

    def _compare(
        self, visit: Visit, direct: Observation, proxied: Observation, earlier: list[Observation]
    ) -> bool:
        """Record the differences of one step, and return whether both browsers still agree."""
        rules, unlisted = set(), []
        for member in COMPARED:
            if (expected := getattr(direct, member)) == (found := getattr(proxied, member)):
                continue
            difference = Difference(member, visit, direct, proxied, earlier)
            if rule := next((rule for rule in PERMITTED if rule(difference)), None):
                rules.add(rule)
            else:
                unlisted += [f"{member}, direct: {expected!r}", f"{member}, proxied: {found!r}"]
        self.counts.update(rule.__name__ for rule in rules)
        if unlisted:
            step = f"step {len(earlier) + 1}, {visit.steps[len(earlier)]}: {sorted(proxied.events)}"
            self.failures.append("\n  ".join([str(visit), step, *unlisted]))
        return not unlisted and rules <= {repeated_navigations, reduced_requests}


@contextlib.asynccontextmanager
async def open_comparison(
    directory: Path, program: Sequence[str], node_count: int
) -> AsyncIterator[Comparison]:
    """Start everything in `directory`. Errors in the nodes' logs become failures at the end."""
    write_files(directory)
    certificate = make_certificate("localhost", "*.shop.localhost")
    (directory / "tls.pem").write_bytes(certificate.chain_pem + certificate.key_pem)
    with Shop(directory / "tls.pem") as shop, contextlib.ExitStack() as stack:
        stack.callback(shop.shutdown)
        origin = f"http://127.0.0.1:{shop.server_port}"
        tables = [site.build_table(origin) for site in (*SITES, *RECIPE_SITES, *DOWNLOAD_SITES)]
        cluster = Deployment(directory / "node.toml", tables, trusted_proxies=["127.0.0.1"])

        def list_own_args(node: int) -> list[str]:
            args = ["--set", f"sharing.public_url=https://{_name_node(node)}"]
            return args if node_count == REDIRECTING_NODE_COUNT else []

        @functools.cache
        def open_ports(proxy: str, node: int) -> dict[str, int]:
            port, own = cluster.nodes[node].edge.port, directory / f"{proxy}-{node}"
            if proxy == DIRECT:
                return dict.fromkeys(DOMAINS, port)
            return stack.enter_context(run_proxy(proxy, own, directory / "tls.pem", port))

        cluster.start(stack, program, reserve_ports(node_count), list_own_args)
        _warm(cluster)
        trust = f"--ignore-certificate-errors-spki-list={find_key_digest(cluster.nodes[1].edge)}"
        async with open_browser(trust, "--disable-quic", program=CHROMIUM) as browser:
            comparison = Comparison(browser, shop, cluster, open_ports)
            yield comparison
        comparison.failures += cluster.list_errors()


def _name_node(node: int) -> str:
    return f"node{node}.{DOMAINS['https']}"


def _warm(cluster: Deployment) -> None:
    for site in (*SITES, *RECIPE_SITES):
        headers = {"Host": site.get_host("https"), "Accept-Encoding": "gzip, deflate, br, zstd"}
        if site.challenge != "off":
            headers["Cookie"] = cluster.fetch_pass(headers["Host"])
        for node, page in itertools.product(cluster.nodes.values(), PAGES):
            assert request(node.edge, "GET", page, headers=headers)[0] == 200
