"""An application that is already running when nodes with only `recipe = ...` are put before it."""

from __future__ import annotations

import contextlib
import itertools
from html.parser import HTMLParser
from typing import TYPE_CHECKING, Any

import httpx

from tests.applications.harness import ENCODINGS, Installation, make_folder
from tests.support.cluster import Cluster
from tests.support.node_process import DEADLINE_S, ServedNode
from tests.support.ports import reserve_port
from tests.support.program import PROGRAM

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

HOST = "site.test"
BROWSER = {
    "user-agent": "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
    "accept": "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
    "accept-encoding": ENCODINGS[0],
    "accept-language": "en-US,en;q=0.5",
}


class _Balancer(httpx.HTTPTransport):
    """Sends each request to the next of some local ports."""

    def __init__(self, ports: list[int]) -> None:
        super().__init__(verify=False, limits=httpx.Limits(max_keepalive_connections=0))
        self._ports = itertools.cycle(ports)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        url = request.url
        request.url = url.copy_with(host="127.0.0.1", port=next(self._ports))
        try:
            return super().handle_request(request)
        finally:
            request.url = url


class Deployment(Installation):
    """An installation, whose clients reach it directly until `start_nodes`."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        super().__init__(make_folder("site", stack), reserve_port(), f"http://{HOST}", stack)
        self.nodes: list[ServedNode] = []
        self.origin = self._visitor = self.open_client()

    def start_nodes(self, recipe: str, count: int = 1) -> None:
        origin = f"http://127.0.0.1:{self.port}"
        text = f'[[site]]\nhosts = ["{HOST}"]\norigins = ["{origin}"]\nrecipe = "{recipe}"'
        config = f"--config={self.write('neurocache.toml', text)}"
        cluster = Cluster(self.folder.parent, config, count=count, memory="128MiB", program=PROGRAM)
        self._stack.enter_context(cluster).start()
        if count > 1:
            cluster.wait_until_joined()
        self.nodes = [*cluster.nodes.values()]
        self._visitor = self.open_client()

    def open_client(self) -> httpx.Client:
        """Return a client that keeps its cookies, and uses the nodes in turn."""
        transport = _Balancer([node.edge.port for node in self.nodes] or [self.port])
        return self._stack.enter_context(
            httpx.Client(
                base_url=self.url, headers=BROWSER, transport=transport, timeout=DEADLINE_S
            )
        )

    def view(self, path: str) -> httpx.Response:
        """Open a page on the next node, as a new visitor."""
        self._visitor.cookies.clear()
        return self._visitor.get(path)

    def read_checks(self) -> list[Any]:
        """Return each node's status of the background checks."""
        path = f"/api/v1/page-views?site={HOST}"
        return [node.get_private_json(path)["sites"][0]["checks"] for node in self.nodes]


@contextlib.contextmanager
def open_deployment() -> Iterator[Deployment]:
    with contextlib.ExitStack() as stack:
        yield (site := Deployment(stack))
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
