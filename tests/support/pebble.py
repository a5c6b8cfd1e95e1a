"""Runs Pebble, Let's Encrypt's test ACME server, with a DNS server that resolves all names locally.

Pebble really validates challenges against the node, on the given ports.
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

from tests.support.certificate_files import issue, write
from tests.support.ports import reserve_ports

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
        """Return the root certificate of its issuing chain, in PEM."""
        context = ssl.create_default_context(cafile=str(self.ca_file))
        with urllib.request.urlopen(f"{self.management_url}/roots/0", context=context) as response:
            root: bytes = response.read()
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
    """Yield a ready Pebble that validates challenges on these ports.

    With `account_keys` (HMAC keys by ID) it requires external account binding. It listens on
    `host`. Every name resolves to `target` unless a `resolver` is given.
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
    # Disable the random sleeps of up to 15 s. Some nonces are still rejected, as in production.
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
            pebble.read_root()  # The management port opens independently.
        except OSError:
            assert time.monotonic() < deadline, pebble.log_file.read_text()
            time.sleep(0.02)
        else:
            return
