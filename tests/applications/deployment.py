"""An application that is already running when nodes with only `recipe = ...` are put before it."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
from html.parser import HTMLParser
from typing import TYPE_CHECKING, Any, NamedTuple

import httpx

from neuro.util.units import Address
from tests.applications.harness import ENCODINGS, Installation, make_folder
from tests.support.cluster import Cluster
from tests.support.networks import NamespaceNetwork
from tests.support.node_process import DEADLINE_S, ServedNode, request
from tests.support.ports import reserve_port
from tests.support.program import PROGRAM

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

HOST = "site.test"
BROWSER = {
    "user-agent": "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
    "accept": "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
    "accept-encoding": ENCODINGS[0],
    "accept-language": "en-US,en;q=0.5",
}
_TOKEN = "token-of-the-application-tests"
_RECORDER = """
log_format timed '$msec $request_time $http_neurocache_purpose $request_method $request_uri';
server {{
    listen 127.0.0.1:{port}; listen {host}:{port}; access_log requests.log timed; gzip off;
    location / {{
        proxy_pass http://127.0.0.1:{application_port}; proxy_http_version 1.1;
        proxy_set_header Host $http_host; proxy_redirect off; proxy_buffer_size 32k;
        proxy_buffers 64 32k;
    }}
}}
"""
_SITE = '[[site]]\nhosts = ["{host}"]\norigins = ["{origin}"]\nrecipe = "{recipe}"\n'


class OriginRequest(NamedTuple):
    """A request that a node has sent. Its times are Unix times."""

    started_s: float
    ended_s: float
    is_background: bool
    method: str
    path: str


class _Balancer(httpx.HTTPTransport):
    """Sends each request to the next of some addresses."""

    def __init__(self, list_addresses: Callable[[], list[Address]]) -> None:
        super().__init__(verify=False, limits=httpx.Limits(max_keepalive_connections=0))
        self._list_addresses = list_addresses
        self._numbers = itertools.count()

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        addresses = self._list_addresses()
        address = addresses[next(self._numbers) % len(addresses)]
        url = request.url
        request.url = url.copy_with(host=address.host, port=address.port)
        try:
            return super().handle_request(request)
        finally:
            request.url = url


class Deployment(Installation):
    """An installation, whose clients reach it directly until `start_nodes`.

    The nodes reach it through an nginx that only logs their requests.
    """

    def __init__(self, stack: contextlib.ExitStack, host: str = HOST, directory: str = "") -> None:
        """Create an empty installation. Its clients put `directory` in front of each path."""
        url = f"http://{host}{directory}"
        super().__init__(make_folder("site", stack), reserve_port(), url, stack)
        self.host = host
        self.cluster = Cluster(self.folder.parent, count=0)
        self.cms: Deployment | None = None
        """The WordPress on another host that has this site's content."""
        self._entry: int | None = None
        self._recorder = Installation(self.folder.parent / "recorder", reserve_port(), "", stack)
        self.origin = self.open_direct_client()
        self._visitor = self.open_client()

    @property
    def nodes(self) -> list[ServedNode]:
        """The running nodes."""
        return [*self.cluster.nodes.values()]

    def add_cms(self) -> Deployment:
        """Add a second host for the same nodes, and return its empty installation."""
        self.cms = Deployment(self._stack, f"cms.{self.host}")
        return self.cms

    def start_nodes(self, recipe: str, count: int = 1, rules: str = "") -> None:
        """Start the nodes. Several get network namespaces, so that they can be partitioned."""
        args = [f"--config={self.folder}/neurocache.toml", self._write_token()]
        options: dict[str, Any] = {"count": count, "memory": "128MiB", "program": PROGRAM}
        origin_host = "127.0.0.2"
        if count > 1:
            network = NamespaceNetwork()
            asyncio.run(network.start(tuple(range(1, count + 1)), is_udp=False))
            self._stack.callback(lambda: asyncio.run(network.close()))
            origin_host = network.clients_address
            args.append("--insecure")
            options |= {"network": network, "has_tls": True}
            options["node_args"] = lambda node: _list_address_args(*network.hosts(node))
        self.cluster = Cluster(self.folder.parent, *args, **options)
        config = self._start_recorder(origin_host, recipe) + rules
        if self.cms is not None:
            self.cms.cluster = self.cluster
            config += self.cms._start_recorder(origin_host, "wordpress")
        self.write("neurocache.toml", config)
        self._stack.enter_context(self.cluster).start()
        if count > 1:
            self.cluster.wait_until_joined()

    def start_empty_node(self) -> None:
        """Start one node without a configuration."""
        directory, token = self.folder.parent, self._write_token()
        self.cluster = Cluster(directory, token, count=1, memory="128MiB", program=PROGRAM)
        self._stack.enter_context(self.cluster).start()

    def open_client(self) -> httpx.Client:
        """Return a client that keeps its cookies, and uses the nodes in turn."""
        return self._open_client(self._list_entries)

    def open_direct_client(self, port: int = 0) -> httpx.Client:
        """Return a client whose requests no node sees. They go to `port`, or to the application."""
        return self._open_client(lambda: [Address("127.0.0.1", port or self.port)])

    @contextlib.contextmanager
    def entering_at(self, node: int) -> Iterator[None]:
        """Make all clients use one node."""
        self._entry = node
        try:
            yield
        finally:
            self._entry = None

    def view(self, path: str) -> httpx.Response:
        """Open a page on the next node, as a new visitor."""
        self._visitor.cookies.clear()
        return self._visitor.get(path)

    def read_checks(self) -> Any:
        """Return the status of the background checks, or None if no node watches the site."""
        path = f"/api/v1/page-views?site={self.host}"
        headers = {"Authorization": f"Bearer {_TOKEN}"}
        sites = json.loads(request(self.nodes[0].admin, "GET", path, headers=headers)[2])["sites"]
        return sites[0]["checks"] if sites else None

    def list_origin_requests(self, since_s: float = 0) -> list[OriginRequest]:
        """Return the nodes' completed requests that have started since a Unix time."""
        requests = []
        for line in (self._recorder.folder / "requests.log").read_text().split("\n")[:-1]:
            ended, duration, purpose, method, path = line.split(" ")
            started_s = float(ended) - float(duration)
            if started_s >= since_s:
                is_background = purpose != "-"
                requests.append(OriginRequest(started_s, float(ended), is_background, method, path))
        return requests

    def read_last_request_s(self) -> float:
        """Return the Unix time at which the nodes' last request has ended."""
        return (self._recorder.folder / "requests.log").stat().st_mtime

    def _write_token(self) -> str:
        """Write the nodes' token, and return its flag."""
        token = self.write("token", _TOKEN)
        token.chmod(0o600)
        return f"--token-file={token}"

    def _start_recorder(self, host: str, recipe: str) -> str:
        """Start the nginx for the nodes, and return the site's configuration."""
        port = self._recorder.port
        server = _RECORDER.format(host=host, port=port, application_port=self.port)
        self._recorder.start_nginx(server)
        return _SITE.format(host=self.host, origin=f"http://{host}:{port}", recipe=recipe)

    def _list_entries(self) -> list[Address]:
        if self._entry is not None:
            return [self.cluster.nodes[self._entry].edge]
        return [node.edge for node in self.nodes] or [Address("127.0.0.1", self.port)]

    def _open_client(self, list_addresses: Callable[[], list[Address]]) -> httpx.Client:
        transport = _Balancer(list_addresses)
        return self._stack.enter_context(
            httpx.Client(
                base_url=self.url, headers=BROWSER, transport=transport, timeout=DEADLINE_S
            )
        )


def _list_address_args(host: str) -> list[str]:
    return ["--edge", f"{host}:8080", "--admin", f"{host}:9001"]


@contextlib.contextmanager
def open_deployment(directory: str = "") -> Iterator[Deployment]:
    with contextlib.ExitStack() as stack:
        yield (site := Deployment(stack, directory=directory))
        assert not [line for node in site.nodes for line in node.log() if line["level"] == "error"]


class _Forms(HTMLParser):
    """The action and the text fields of each form on a page."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.found: list[tuple[str, dict[str, str]]] = [("", {})]
        self.feed(page)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = {name: value or "" for name, value in attrs}
        is_skipped = given.get("type") in ("submit", "checkbox", "radio") and "checked" not in given
        if tag == "form":
            self.found.append((given.get("action", ""), {}))
        elif tag in ("input", "textarea") and "name" in given and not is_skipped:
            self.found[-1][1][given["name"]] = given.get("value", "")


def submit_form(
    client: httpx.Client, path: str, fields: Mapping[str, str], status: int = 302, *, to: str = ""
) -> None:
    """Submit the last form at `path` that has the first of `fields`. `to` replaces its action."""
    page = client.get(path, follow_redirects=True).raise_for_status()
    action, defaults = [each for each in _Forms(page.text).found if next(iter(fields)) in each[1]][
        -1
    ]
    response = client.post(page.url.join(to or action), data={**defaults, **fields})
    assert response.status_code == status, response.text[-500:]
