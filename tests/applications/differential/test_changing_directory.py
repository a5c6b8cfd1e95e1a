"""Each feature and recipe on a directory that changes, compared with nginx on the same directory.

The clients keep what they have received, and send its validators. After each change, a soft purge
stands in for the TTL, which some features extend.
"""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.applications.differential import sites
from tests.applications.differential.client import PROTOCOLS, Client
from tests.applications.differential.deployment import Deployment
from tests.applications.differential.messages import Request, Response
from tests.applications.differential.origins import Origins
from tests.applications.differential.site_model import Site
from tests.edge.files.trees import point, write
from tests.support.ports import reserve_ports
from tests.support.program import SOURCES

FILES = {"page.html": 200, "1.m4s": 10_000}
"""The lines of each file. The second one is sliced by some features."""
CONDITIONS = {"etag": "if-none-match", "last-modified": "if-modified-since"}
HTTP_ONLY = {"bucket", "bucket recipe", "origin_tls", "shield"}
"""The parts that need an HTTP server as their origin."""


@dataclass
class Visitor:
    """A client's copy of one file, which it revalidates with one kind of validator."""

    client: Client
    request: Request
    validator: str
    copy: Response = field(default_factory=Response)

    def revalidate(self) -> tuple[int, str, bytes]:
        """Return the status, the transfer's error, and the content that the client then has."""
        known = self.copy.headers.get(self.validator) if self.copy.status == 200 else None
        condition = {CONDITIONS[self.validator]: known} if known else {}
        response = self.client.send(self.request.adding(condition))
        if response.status != 304:
            self.copy = response
        return self.copy.status, response.error, self.copy.body if self.copy.status == 200 else b""


def change_files(home: Path) -> Iterator[str]:
    """Apply one change after the other, and yield its name."""

    def publish(release: str, line: str, time_s: int) -> None:
        for name, count in FILES.items():
            new = write(home / "releases" / release / "upload", f"<p>{line}\n" * count)
            os.utime(new, (time_s, time_s))
            new.replace(new.with_name(name))

    yield "missing"
    publish("one", "first", 1_000_000)
    yield "created"
    for name in FILES:
        with (home / "current" / name).open("a") as stream:
            stream.write("<p>appended\n")
    yield "appended"
    publish("one", "older", 2_000_000)
    yield "replaced by an older file"
    publish("two", "newer", 3_000_000)
    point(home / "current", home / "releases/two")
    yield "released"
    yield "unchanged"
    point(home / "current", home / "releases/one")
    yield "rolled back"
    for name in FILES:
        (home / "current" / name).unlink()
    yield "deleted"


def start_sites(
    home: Path, origins: Origins, ports: list[int], stack: contextlib.ExitStack
) -> tuple[Deployment, list[Site]]:
    names = [name for name in sites.PARTS if name not in HTTP_ONLY]
    models = [Site(number, ("nginx", name), origins, "") for number, name in enumerate(names)]
    for site in models:
        site.written["origins"] = [f"file://{home}/current"]
        for rule in site.written.get("ttl", ()):
            del rule["stale_while_revalidate"]  # This permits an old response after a soft purge.
    deployment = Deployment(home / "node.toml", [site.written for site in models])
    deployment.start(stack, SOURCES, ports)
    for site in models:
        if "challenge" in site.names:
            site.pass_cookie = deployment.fetch_pass(site.host)
    return deployment, models


@pytest.mark.slow
@pytest.mark.needs("nginx")
def test_clients_get_the_same_content_as_from_nginx(tmp_path: Path) -> None:
    sites.write_files(tmp_path)
    point(tmp_path / "current", write(tmp_path / "releases/one/health", "").parent)
    with contextlib.ExitStack() as stack:

        def connect(port: int, protocol: str) -> Client:
            url = f"{'https' if protocol == 'HTTP/3' else 'http'}://127.0.0.1:{port}"
            return stack.enter_context(contextlib.closing(Client(url, protocol, 60)))

        origins, ports = Origins(tmp_path, stack), reserve_ports(1)
        tmp_path.chmod(0o755)  # nginx has made its own user the owner.
        deployment, models = start_sites(tmp_path, origins, ports, stack)
        nginx = connect(origins.ports["nginx"][0], "HTTP/1.1")
        clients = itertools.cycle([connect(ports[0], protocol) for protocol in PROTOCOLS])
        pairs = {}
        for site, name, validator in itertools.product(models, FILES, CONDITIONS):
            request = Request("GET", f"/{name}", {"host": site.host, "accept-encoding": "gzip"})
            pairs[site.names[1], name, validator] = (
                Visitor(next(clients), site.authorize(request), validator),
                Visitor(nginx, Request("GET", f"/directory/{name}", {}), validator),
            )
        for change in change_files(tmp_path):
            deployment.purge(is_soft=True)
            differences = {
                key: (ours.copy, theirs.copy.status)
                for key, (ours, theirs) in pairs.items()
                if ours.revalidate() != theirs.revalidate()
            }
            assert not differences, f"{change}: {list(differences)}"
            statuses = {ours.copy.status for ours, _ in pairs.values()}
            assert statuses == {404 if change in ("missing", "deleted") else 200}
        assert not deployment.list_errors()
