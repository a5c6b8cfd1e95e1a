"""The sites, files and requests of the lifecycle test in `tests.soak.sites`."""

from __future__ import annotations

import base64
import contextlib
import itertools
import json
import socket
import ssl
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from neuro.util.units import Address
from tests.support.certificate_files import issue, write
from tests.support.geo_database import DATABASE
from tests.support.node_process import DEADLINE_S
from tests.support.recording_origin import RecordedRequest, RecordingOrigin

STEADY, ALIAS, LINK, BOT = "steady.test", "alias.test", "current", "bad-bot"
NAMES = ("a.test", "b.test", "c.test", "d.sub.test", "*.sub.test", "*")
"""The first hosts of the sites that change. `ALIAS` moves between them."""
HOSTS = (STEADY, ALIAS, *(name for name in NAMES if "*" not in name))
COUNTRY = "NZ"
"""The country of the loopback addresses in the database."""
ORIGINS = ("one", "two", "directory")
RULES: dict[str, tuple[str, dict[str, Any]]] = {
    "none": ("", {}),
    "allowlist": ("", {"access": {"allow": ["192.0.2.0/24"]}}),
    "password": ("users", {"access": {"password_file": "users"}}),
    "signed": ("secret", {"signed": {"paths": ["/live"], "key": [{"id": "k", "file": "secret"}]}}),
    "error page": (
        "error.html",
        {"error_page": [{"status": [404], "file": "error.html", "replace_origin": True}]},
    ),
    "origin CA": ("ca.pem", {"tls_ca_file": "ca.pem"}),
    "country": (
        "geo.mmdb",
        {"respond": [{"path": ["/live"], "countries": [COUNTRY], "body": COUNTRY}]},
    ),
}
"""The file that each kind of rule needs, and its settings."""
TLS_FILES = {"a.test": "tls/a.test.key", "b.test": "tls/b.test.pem"}
FILES = (*(file for file, _ in RULES.values() if file), LINK, *TLS_FILES.values())
"""Everything that may be deleted."""
_PASSWORD = b"staff:a-long-password"
_LOGIN = f"Authorization: Basic {base64.b64encode(_PASSWORD).decode()}\r\n"
PROBES = {
    "page with login": ("/page", _LOGIN),
    "page": ("/page", ""),
    "page for a bot": ("/page", f"User-Agent: {BOT}\r\n"),
    "uncacheable page": ("/live", _LOGIN),
    "missing page": ("/missing", ""),
}
_COMPARED_HEADERS = ("content-type", "cache-control", "www-authenticate", "x-version")


class Site(NamedTuple):
    """The settings of a site, except its first host."""

    origin: str = "one"
    rule: str = "none"
    version: int = 0
    blocks_bot: bool = False
    has_alias: bool = False

    def list_files(self, name: str) -> set[str]:
        link = LINK if self.origin == "directory" else ""
        return {RULES[self.rule][0], link, TLS_FILES.get(name, "")} - {""}


Sites = Mapping[str, Site]
ALL_SITES = [Site(*each) for each in itertools.product(ORIGINS, RULES, (0, 1), (False, True))]
FIRST_SITES: Sites = {
    STEADY: Site(),
    "a.test": Site(rule="signed"),
    "b.test": Site("directory", "error page"),
    "c.test": Site(rule="password"),
    "d.sub.test": Site(rule="origin CA"),
    "*": Site("two"),
}
"""The sites in each node's file. They name all files, which permits revisions to read them."""


class Response(NamedTuple):
    status: int
    body: str
    headers: tuple[str | None, ...]


def find_site(sites: Sites, host: str) -> str | None:
    """Return the name of the site that serves a host."""
    owners = (name for name, site in sites.items() if site.has_alias and host == ALIAS)
    names = (*owners, host, f"*.{host.partition('.')[2]}", "*")
    return next((name for name in names if name in sites), None)


def list_renamed(old: Sites, new: Sites) -> Iterator[tuple[str, str]]:
    """Yield the old and new first host of a site that keeps `ALIAS`, and loses no restriction."""
    for gone, added in itertools.product(old.keys() - new.keys(), new.keys() - old.keys()):
        before, after = old[gone], new[added]
        is_restricted = before.rule in ("allowlist", "password", "signed")
        if (
            before.has_alias
            and after.has_alias
            and (before.rule == after.rule or not is_restricted)
        ):
            yield gone, added


def is_acceptable(old: Sites, new: Sites, missing: Collection[str]) -> bool:
    """Whether a node without these files must accept a change."""
    for name, site in new.items():
        if lacks := site.list_files(name).intersection(missing):
            if name not in old:
                return False
            is_same = site._replace(blocks_bot=False) == old[name]._replace(blocks_bot=False)
            if not (is_same or lacks < old[name].list_files(name).intersection(missing)):
                return False
    return True


class Deployment:
    """The origins and files that the sites use. All nodes share the release link."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        self._release = write(directory / "releases/1/page", b"from the directory").parent
        self._link = directory / LINK
        self._urls = {name: stack.enter_context(_start_origin(name)).url for name in ORIGINS[:2]}
        self._urls["directory"] = f"file://{self._link}"
        self._content = {"users": _PASSWORD, "secret": b"s" * 32, "error.html": b"error page"}
        ca = issue("CA", is_authority=True)
        self._content |= {"geo.mmdb": DATABASE, "ca.pem": ca.pem}
        for host in (STEADY, *TLS_FILES):
            issued = issue(host, ca, names=(host,))
            self._content |= {f"tls/{host}.pem": issued.pem, f"tls/{host}.key": issued.key_pem()}
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(cadata=ca.pem.decode())
        self.restore(directory, LINK)

    def install(self, home: Path, sites: Sites) -> None:
        """Write a node's configuration and all of its files."""
        for name in self._content:
            self.restore(home, name)
        lines = ["[node]", f'directories = ["{self._release.parent}"]', 'geo_file = "geo.mmdb"']
        lines += ["[https]", 'certificates = "tls"']
        for table in itertools.starmap(self.make_table, sites.items()):
            lines += ["[[site]]", *(f"{key} = {_format(value)}" for key, value in table.items())]
        (home / "neurocache.toml").write_text("\n".join(lines) + "\n")

    def delete(self, home: Path, name: str) -> None:
        (self._link if name == LINK else home / name).unlink()

    def restore(self, home: Path, name: str) -> None:
        if name == LINK:
            self._link.symlink_to(self._release)
        else:
            (home / name).parent.mkdir(parents=True, exist_ok=True)
            write(home / "new", self._content[name]).rename(home / name)

    def make_table(self, name: str, site: Site) -> dict[str, Any]:
        """Return a `[[site]]` table. The origin's response shows which site has fetched it."""
        return {
            "hosts": [name, *[ALIAS] * site.has_alias],
            "origins": [self._urls[site.origin]],
            "request_headers": [{"set": {"X-Site": f"<{name}>"}}],
            "response_headers": [{"set": {"X-Version": str(site.version)}}],
            **RULES[site.rule][1],
            **({"client": [{"user_agents": [BOT], "action": "deny"}]} if site.blocks_bot else {}),
        }

    def has_certificate(self, edge: Address, host: str) -> bool:
        with socket.create_connection(edge, DEADLINE_S) as plain:
            try:
                self._tls.wrap_socket(plain, server_hostname=host).close()
            except ssl.SSLError:
                return False
        return True


def fetch(
    edge: Address, host: str, name: str | None, probes: Iterable[str] = PROBES
) -> dict[str, Response]:
    """Return the responses of a host, without the `name` of the site that should serve it."""
    responses = {}
    # `http.client` would need more CPU time than the node.
    with socket.create_connection(edge, DEADLINE_S) as link, link.makefile("rb") as stream:
        for probe in probes:
            path, line = PROBES[probe]
            link.sendall(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n{line}\r\n".encode())
            status, headers = int(stream.readline().split()[1]), {}
            while header := stream.readline().decode().strip():
                key, _, value = header.partition(": ")
                headers[key.lower()] = value
            body = stream.read(int(headers["content-length"])).decode()
            compared = tuple(map(headers.get, _COMPARED_HEADERS))
            responses[probe] = Response(status, body.replace(f"<{name}>", "this site"), compared)
    return responses


def _start_origin(name: str) -> RecordingOrigin:
    def respond(request: RecordedRequest) -> None:
        origin.take()  # Otherwise, a long run would keep all requests.
        body = b"from origin %b for %b" % (name.encode(), request.get(b"x-site") or b"no site")
        caching = b"max-age=86400" if request.target == b"/page" else b"no-store"
        status = b"404 Not Found" if request.target == b"/missing" else b"200 OK"
        request.respond(body, b"Cache-Control: " + caching, status=status)

    origin = RecordingOrigin()
    origin.default = respond
    return origin


def _format(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {_format(item)}" for key, item in value.items()) + "}"
    return f"[{', '.join(map(_format, value))}]" if isinstance(value, list) else json.dumps(value)
