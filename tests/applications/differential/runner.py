"""Takes every site through each protocol and cache state, before and after a reload and a restart."""

from __future__ import annotations

import contextlib
import itertools
import random
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path

from tests.applications.differential.client import PROTOCOLS, Client
from tests.applications.differential.comparison import Difference, Exchange, Side, find_differences
from tests.applications.differential.deployment import Deployment
from tests.applications.differential.messages import (
    CONDITIONS,
    Received,
    Request,
    Response,
)
from tests.applications.differential.origins import Origins
from tests.applications.differential.permitted import (
    PERMITTED,
    REDUCED_AGENT,
    is_permitted_check,
    is_reduced_request,
)
from tests.applications.differential.site_model import Site
from tests.applications.differential.sites import Table, choose_combinations, write_files
from tests.applications.differential.workload import (
    LONG_VALUE,
    Browser,
    Page,
    insert_validators,
)
from tests.support.ports import reserve_ports
from tests.support.program import SOURCES

_COUNTED_STATUSES = ("hit", "fwd=stale", "collapsed", "peer", "stale-checked")
_SHIELD_KEYS = (
    "hosts",
    "origins",
    "origin_host",
    "tls_ca_file",
    "tls_server_name",
    "bucket",
    "key",
    "bypass",
)


@dataclass(frozen=True)
class Options:
    """One run. `pages` is the number of URLs that each site has at a time."""

    seed: int
    node_count: int
    pages: int = 1
    program: Sequence[str] = SOURCES
    timeout_s: int = 60


@dataclass
class Result:
    """The outcome of a run.

    Attributes:
        counts: Compared requests, in total and by cache status, and permitted differences by name.
        failures: Descriptions of unlisted differences, grouped by what differs.
    """

    counts: Counter[str] = field(default_factory=Counter)
    failures: dict[str, list[str]] = field(default_factory=dict)

    def describe_failures(self) -> str:
        """Return the first failure of each group."""
        groups = sorted(self.failures.items())
        return "\n".join(f"FAILED {len(texts)} times: {name}\n{texts[0]}" for name, texts in groups)


def run(options: Options, directory: Path) -> Result:
    """Start the origins and the nodes in `directory`, and compare them."""
    with contextlib.ExitStack() as stack:
        return _Run(options, directory, stack).compare()


@dataclass(frozen=True)
class _Step:
    site: Site
    browser: Browser
    request: Request
    protocol: str
    node_url: str


class _Run:
    def __init__(self, options: Options, directory: Path, stack: contextlib.ExitStack) -> None:
        self._options, self._rng, self._result = options, random.Random(options.seed), Result()
        self._numbers = itertools.count(1)
        self._clients: dict[tuple[str, str], Client] = {}
        self._pages: list[Page] = []
        stack.callback(self._disconnect)
        self._threads = stack.enter_context(ThreadPoolExecutor(len(PROTOCOLS)))
        write_files(directory)
        self._origins = Origins(directory, stack)
        shield_port, *self._ports = reserve_ports(1 + options.node_count)
        self._sites = [
            Site(number, names, self._origins, f"http://127.0.0.1:{shield_port}")
            for number, names in enumerate(choose_combinations(self._rng, directory))
        ]
        tables = [site.written for site in self._sites]
        shielded = [_configure_shield(site.table) for site in self._sites if "shield" in site.table]
        self._shield = Deployment(
            directory / "shield.toml", shielded, trusted_proxies=["127.0.0.1"]
        )
        self._shield.start(stack, options.program, [shield_port])
        self._cluster = Deployment(directory / "node.toml", tables)
        self._cluster.start(stack, options.program, self._ports)
        for site in self._sites:
            if "challenge" in site.names:
                site.pass_cookie = self._cluster.fetch_pass(site.host)

    def compare(self) -> Result:
        self._create_pages()
        self._request_pages("cold")
        self._cycle_cache_states("after the start")
        self._cluster.reload()
        self._cycle_cache_states("after a reload")
        self._disconnect()
        self._cluster.restart()
        self._cycle_cache_states("after a restart")
        if errors := self._shield.list_errors() + self._cluster.list_errors():
            self._result.failures["error in a node's log"] = errors
        return self._result

    def _cycle_cache_states(self, when: str) -> None:
        """Request the pages in each state. New pages come last, so the next cycle finds them cached."""
        self._request_pages(f"warm {when}")
        for state in ("stale", "purged"):
            for page in self._pages:
                if self._rng.random() < 0.5 and (state == "purged" or not _may_be_outdated(page)):
                    page.resource.change()
            self._shield.purge(is_soft=state == "stale")
            self._cluster.purge(is_soft=state == "stale")
            self._request_pages(f"{state} {when}")
        self._request_pages(f"warm again {when}")
        self._create_pages()
        self._request_pages(f"cold {when}")

    def _create_pages(self) -> None:
        sites = self._sites * self._options.pages
        self._pages = [Page(self._rng, s, self._origins.www, next(self._numbers)) for s in sites]

    def _request_pages(self, state: str) -> None:
        for start in range(0, len(self._pages), len(self._sites)):
            pages = self._pages[start : start + len(self._sites)]
            sent = [item for page in pages for item in self._request_page(page, state)]
            received = self._origins.read_received()
            for exchange, history in sent:
                for side in (exchange.direct, exchange.proxied):
                    side.received = received[side.request.headers["user-agent"]]
                self._check(exchange, history)
            for agent, requests in received.items():
                if agent.startswith("neurocache/"):
                    self._check_node_requests("checks", requests, is_permitted_check)
                elif agent == REDUCED_AGENT:
                    self._check_node_requests("reduced requests", requests, is_reduced_request)

    def _request_page(self, page: Page, state: str) -> list[tuple[Exchange, list[str]]]:
        """Read a page over each protocol, and sometimes send another kind of request."""
        rng = self._rng
        protocols = rng.sample(list(PROTOCOLS), len(PROTOCOLS))
        steps = [self._plan(page, protocol, page.generate_read) for protocol in protocols]
        is_concurrent = rng.random() < 0.2
        exchanges = list((self._threads.map if is_concurrent else map)(self._send_both_ways, steps))
        if rng.random() < 0.5 and "bucket" not in page.site.table:
            # In a cluster, a write invalidates the page only on the node that receives it.
            is_edit = self._options.node_count == 1 and page.is_editable and rng.random() < 0.3
            generators = (page.edit, page.generate_read) if is_edit else (page.generate_other,)
            for generate in generators:
                steps.append(self._plan(page, rng.choice(protocols), generate))
                exchanges.append(self._send_both_ways(steps[-1]))
        results = []
        for step, exchange in zip(steps, exchanges, strict=True):
            context = f"{state}{', concurrent' * is_concurrent}, {step.protocol}, {step.node_url}"
            page.history.append(f"{context}: {_summarize(exchange.proxied)}")
            results.append((exchange, page.history.copy()))
        return results

    def _plan(self, page: Page, protocol: str, generate: Callable[[Browser], Request]) -> _Step:
        browser = self._rng.choice(page.browsers)
        scheme = "http" if protocol != "HTTP/3" and self._rng.random() < 0.1 else "https"
        node_url = f"{scheme}://127.0.0.1:{self._rng.choice(self._ports)}"
        return _Step(page.site, browser, generate(browser), protocol, node_url)

    def _send_both_ways(self, step: _Step) -> Exchange:
        site, browser, request = step.site, step.browser, step.request
        origin = self._connect(step, site.origin_url, "HTTP/1.1")
        node = self._connect(step, step.node_url, step.protocol)
        direct_copy, proxied_copy = browser.copies
        edited = site.edit_request(request, step.node_url.partition(":")[0])
        direct = self._send(origin, edited, direct_copy)
        proxied = self._send(node, site.authorize(request), proxied_copy)
        complete = site.edit_response(request, direct.response)
        if direct.response.status != proxied.response.status or complete.status == 304:
            plain = replace(edited.without("range", *CONDITIONS), method="GET", body=None)
            complete = site.edit_response(request, origin.send(plain))
        elif (request.method, complete.status) == ("GET", 200) and not request.acknowledge_at:
            browser.copies = direct.response, proxied.response
        return Exchange(site, direct, proxied, complete)

    def _send(self, client: Client, request: Request, copy: Response) -> Side:
        agent = f"client-{next(self._numbers)}"
        request = insert_validators(request, copy).adding({"user-agent": agent})
        return Side(request, client.send(request), copy)

    def _connect(self, step: _Step, url: str, protocol: str) -> Client:
        key = url, step.protocol  # Concurrent steps have different protocols.
        if key not in self._clients:
            self._clients[key] = Client(url, protocol, self._options.timeout_s)
        return self._clients[key]

    def _disconnect(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()

    def _check_node_requests(
        self, kind: str, requests: list[Received], is_permitted: Callable[[Received], bool]
    ) -> None:
        """Check requests whose User-Agent names no client."""
        for received in requests:
            if is_permitted(received):
                self._result.counts[kind] += 1
            else:
                self._result.failures.setdefault(kind, []).append(str(received))

    def _check(self, exchange: Exchange, history: list[str]) -> None:
        counts = self._result.counts
        status = exchange.proxied.response.headers.get("cache-status", "")
        counts.update(["requests", *(w for w in _COUNTED_STATUSES if w in status)])
        for difference in find_differences(exchange):
            if rule := next((rule for rule in PERMITTED if rule(difference, exchange)), None):
                counts[rule.__name__] += 1
            else:
                statuses = exchange.direct.response.status, exchange.proxied.response.status
                group = f"{difference.kind} {difference.name} {statuses}"
                text = _describe(difference, exchange, history)
                self._result.failures.setdefault(group, []).append(text)


def _configure_shield(table: Table) -> Table:
    """Return a site with the same origins, key and bypass rules. Others would apply twice.

    `table` must include the rules of the site's recipe, which can also change the key.
    """
    return {key: table[key] for key in _SHIELD_KEYS if key in table}


def _may_be_outdated(page: Page) -> bool:
    """Whether the origin or the site allows the node to serve this page while it is stale."""
    table = page.site.table
    has_window = any("stale_while_revalidate" in rule for rule in table.get("ttl", ()))
    return has_window or page.resource.policy == "background"


def _summarize(side: Side) -> str:
    names = ("accept-encoding", "range", *CONDITIONS)
    headers = {name: value for name, value in side.request.headers.items() if name in names}
    response = side.response
    result = f"{response.status} {response.coding} {response.headers.get('cache-status')}"
    return f"{side.request.method} {headers} -> {result}"


def _describe(difference: Difference, exchange: Exchange, history: list[str]) -> str:
    lines = [
        f"{difference.direct!r} directly, {difference.proxied!r} through the node",
        f"site: {', '.join(exchange.site.names)}",
        f"request: {exchange.proxied.request}",
        f"direct: {exchange.direct.response}",
        f"proxied: {exchange.proxied.response}",
        *(f"origin: {received}" for received in exchange.proxied.received),
        *(f"history: {line}" for line in history),
    ]
    return "".join(f"    {line}\n" for line in lines).replace(LONG_VALUE, "...")
