"""Pebble, Let's Encrypt's own test server, with a name server that sends every name to this machine.

Owns both processes. It really asks the node for its proofs, on the ports that it is told.
"""

from __future__ import annotations

import contextlib
import json
import os
import ssl
import subprocess
import time
import urllib.request
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.certificate_files import issue, write
from tests.ports import reserve_ports

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

PROGRAMS = ("pebble", "pebble-challtestsrv")
_DEADLINE_S = 60.0


@dataclass(frozen=True)
class Pebble:
    directory_url: str
    ca_file: Path
    management_url: str
    log_file: Path

    def read_root(self) -> bytes:
        """The root above the certificates that it issues, in PEM."""
        context = ssl.create_default_context(cafile=str(self.ca_file))
        with urllib.request.urlopen(f"{self.management_url}/roots/0", context=context) as answer:
            root: bytes = answer.read()
        return root


@contextlib.contextmanager
def running_pebble(
    directory: Path,
    *,
    http_port: int,
    tls_port: int,
    account_keys: dict[str, str] | None = None,
    host: str = "127.0.0.1",
    target: str = "127.0.0.1",
    resolver: str = "",
) -> Iterator[Pebble]:
    """A server that looks for proofs at these ports; it takes connections when this returns.

    With `account_keys`, HMAC keys by their id, it takes accounts that are bound to one of them only.
    It listens on `host`, and every name leads to `target`, unless there is a `resolver` to ask.
    """
    directory.mkdir(parents=True, exist_ok=True)
    port, management, dns, dns_management = reserve_ports(4)
    own = issue("pebble", names=(host,), is_authority=True)
    certificate = write(directory / "pebble.pem", own.pem)
    config = {
        "listenAddress": f"{host}:{port}",
        "managementListenAddress": f"{host}:{management}",
        "certificate": str(certificate),
        "privateKey": str(write(directory / "pebble.key", own.key_pem())),
        "httpPort": http_port,
        "tlsPort": tls_port,
        "ocspResponderURL": "",
        "externalAccountBindingRequired": account_keys is not None,
        "externalAccountMACKeys": account_keys or {},
    }
    file = write(directory / "pebble.json", json.dumps({"pebble": config}).encode())
    names = ["pebble-challtestsrv", "-defaultIPv4", target, "-defaultIPv6", ""]
    names += ["-dns01", f"127.0.0.1:{dns}", "-management", f"127.0.0.1:{dns_management}"]
    names += ["-http01", "", "-https01", "", "-tlsalpn01", ""]
    server = ["pebble", "-config", str(file), "-dnsserver", resolver or f"127.0.0.1:{dns}"]
    # No pauses of up to 15 s; some nonces are refused, as by the real one.
    environment = {**os.environ, "PEBBLE_VA_NOSLEEP": "1"}
    log_file = directory / "pebble.log"
    with log_file.open("wb") as log, contextlib.ExitStack() as stack:
        for command in (names, server):
            process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)
            stack.callback(process.wait)
            stack.callback(process.kill)
        pebble = Pebble(
            f"https://{host}:{port}/dir",
            certificate,
            f"https://{host}:{management}",
            log_file,
        )
        _wait_for(pebble)
        yield pebble


def _wait_for(pebble: Pebble) -> None:
    context = ssl.create_default_context(cafile=str(pebble.ca_file))
    deadline = time.monotonic() + _DEADLINE_S
    while True:
        try:
            urllib.request.urlopen(pebble.directory_url, context=context).close()
        except OSError:
            assert time.monotonic() < deadline, pebble.log_file.read_text()
            time.sleep(0.02)
        else:
            return
