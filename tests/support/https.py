"""HTTPS clients, ACME configuration and an engine substitute for certificate tests."""

from __future__ import annotations

import http.client
import socket
import ssl
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from neuro.engine.settings import Certificate, ClientVerification
from neuro.util.units import Address
from tests.support.certificate_files import write
from tests.support.node_process import DEADLINE_S, ServedNode, wait_until
from tests.support.pebble import Pebble

REQUESTED = "certificate requested"


def write_config(directory: Path, pebble: Pebble, source: str, *names: str, more: str = "") -> Path:
    text = f"""
[https]
certificates = "{source}"
names = {list(names)}
email = "me@example.org"
acme_directory = "{pebble.directory_url}"
acme_ca_file = "{pebble.ca_file}"
{more}
"""
    return write(directory / "neurocache.toml", text.encode())


def wait_for_certificate(node: ServedNode, name: str, root: Path) -> None:
    """Returns when clients that trust the server's root get one for the name."""

    def has_it() -> bool:
        certificates = node.get_json("/api/v1/status")[1]["https"]["certificates"]
        return any(each["names"] == [name] for each in certificates)

    wait_until(has_it, f"a certificate for {name}")
    assert get(node.edge, name, root, "/")[0] == 421  # no site: only the handshake matters


def read_requested(node: ServedNode) -> list[tuple[str, str]]:
    lines = [line for line in node.log() if line["event"] == REQUESTED]
    return [(line["host"], line["method"]) for line in lines]


def resumes(first: Address, second: Address, name: str, root: Path) -> bool:
    """Whether the second node takes a client's session with the first one up again."""
    context = ssl.create_default_context(cafile=str(root))
    # Its tickets come with the handshake, those of 1.3 some time after it.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    session, is_reused = None, None
    for edge in (first, second):
        with (
            socket.create_connection(edge, DEADLINE_S) as plain,
            context.wrap_socket(plain, server_hostname=name, session=session) as tls,
        ):
            session, is_reused = tls.session, tls.session_reused
    return bool(is_reused)


class NamedConnection(http.client.HTTPSConnection):
    """Connection to the node with any server name."""

    def __init__(self, edge: Address, name: str, authority: Path) -> None:
        context = ssl.create_default_context(cafile=str(authority))
        super().__init__(name, edge.port, timeout=DEADLINE_S, context=context)
        self._edge, self._context = edge, context

    def connect(self) -> None:
        plain = socket.create_connection(self._edge, DEADLINE_S)
        self.sock = self._context.wrap_socket(plain, server_hostname=self.host)


def get(
    edge: Address, name: str, authority: Path, path: str = "/fresh"
) -> tuple[int, dict[str, str]]:
    """Status and fields by https; the name and its certificate are checked as a browser does."""
    connection = NamedConnection(edge, name, authority)
    connection.request("GET", path)
    response = connection.getresponse()
    assert response.read()
    connection.close()
    return response.status, {key.lower(): value for key, value in response.getheaders()}


class NoEngine:
    """Fake engine that discards everything."""

    def accepts_certificates(self, *_: Any, **__: Any) -> bool:
        return True

    def set_certificates(
        self, certificates: Sequence[Certificate], clients: ClientVerification | None = None
    ) -> None:
        raise NotImplementedError

    def open_http3(self) -> None:
        raise NotImplementedError

    def set_ticket_keys(self, keys: Sequence[bytes]) -> None:
        raise NotImplementedError

    def set_challenges(self, challenges: Mapping[str, Certificate]) -> None:
        raise NotImplementedError
