"""The servers of the configuration benchmark: the origin, a node and nginx, configured by rows."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import json
import os
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench import peers, servers
from bench.configs.rows import CREDENTIALS, SIGNING_SECRET
from bench.peers import KEEP_ALIVE
from bench.servers import Server
from neuro.edge.sites.signed_urls import sign
from tests.support.ports import reserve_port

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.configs.rows import Row

_EXPIRES_S: Final = 4_000_000_000
_READY_TIMEOUT_S: Final = 120.0


def _fill_in(server: Server, text: str) -> str:
    values = {"files": server.folder.parent, "folder": server.folder, "origin": server.origin_port}
    for name, value in values.items():
        text = text.replace(f"{{{name}}}", str(value))
    return text


class Origin(Server):
    """The origin. It also writes the files that the rows reference, next to its directory."""

    name = "origin"
    program = "taskset"

    def command(self) -> list[str]:
        """Write the shared files, and return the command that runs origin.py."""
        certificate = servers.write_certificate(self)
        certificate.chmod(0o600)
        for name, text in {
            "password": CREDENTIALS,
            "htpasswd": CREDENTIALS.replace(":", ":{PLAIN}"),
            "secret": SIGNING_SECRET,
            "s3.credentials": f"aws_access_key_id=bench\naws_secret_access_key={SIGNING_SECRET}",
            "error.html": "<h1>Unavailable</h1>",
        }.items():
            (self.folder.parent / name).touch(0o600)
            (self.folder.parent / name).write_text(f"{text}\n")
        script = Path(__file__).with_name("origin.py")
        return [sys.executable, str(script), str(self.port), str(certificate)]


@contextlib.contextmanager
def run_origin(core: int) -> Iterator[Origin]:
    """Run the origin during the context, in a temporary directory that is in memory if possible."""
    base = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with (
        tempfile.TemporaryDirectory(
            prefix="neurocache-bench-", dir=base, ignore_cleanup_errors=True
        ) as folder,
        contextlib.ExitStack() as stack,
    ):
        Path(folder).chmod(0o755)
        origin = Origin(Path(folder, "origin"), 0, core)
        servers.start(stack, origin)
        yield origin


@dataclass
class Node(servers.Node):
    """A node with one site per row. The rows must have the same flags."""

    rows: tuple[Row, ...] = ()

    def command(self) -> list[str]:
        """Write the sites and return the command."""
        sites = "".join(
            f'[[site]]\nhosts = ["{row.host}"]\norigins = {json.dumps(row.origins)}\n{row.toml}\n'
            for row in self.rows
        )
        self.config = _fill_in(self, sites)
        return [*super().command(), *(_fill_in(self, flag) for flag in self.rows[0].flags)]

    def stop(self) -> None:
        """Kill the node. A graceful shutdown would take longer than the measurements of a row."""
        if self.process is not None:
            self.process.kill()
        super().stop()

    def wait_until_ready(self) -> None:
        """Wait until the node's KV store has a leader.

        Raises:
            RuntimeError: The node did not become ready.
        """
        deadline = time.monotonic() + _READY_TIMEOUT_S
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError):  # The admin port opens after the edge port.
                if self.read_metrics().get("store_ready"):
                    return
            time.sleep(0.05)
        raise RuntimeError(f"the node is not ready: {(self.folder / 'log.txt').read_text()}")

    def count_slow_path(self) -> int:
        """Return the number of requests that the engine has passed to Python."""
        return int(self.read_metrics()["slow_path_requests_total"])

    def sign_url(self, host: str, path: str) -> str:
        """Return `path` with the signature that this server requires."""
        return sign(SIGNING_SECRET.encode(), "k", host.encode(), path.encode(), _EXPIRES_S).decode()


@dataclass(kw_only=True)
class Nginx(peers.Nginx):
    """nginx, configured for the same job as a node with `row`.

    Attributes:
        peer_port: A second nginx, which caches the paths below `/peer/` instead of this one.
    """

    row: Row
    peer_port: int = 0
    gzip_port: int = field(default_factory=reserve_port)

    def sites(self) -> str:
        """Return the configuration of the row."""
        row, pem = self.row, servers.write_certificate(self)
        origins = " ".join(f"server {url.partition('//')[2]};" for url in row.origins)
        upstream, more, locations = f"{row.origins[0].partition(':')[0]}://origin", "", ""
        tuning = ""
        if row.is_compressed:
            # nginx compresses after its cache, so a second server compresses what is to be cached.
            gzip = "gzip on; gzip_proxied any; gzip_vary on;"
            more = f"""upstream gzip {{ server 127.0.0.1:{self.gzip_port}; {KEEP_ALIVE} }}
  server {{ listen 127.0.0.1:{self.gzip_port}; {gzip} location / {{ proxy_pass {upstream}; }} }}"""
            locations = f"""
    location ~ /(cart|account|big)/ {{ {gzip} {row.nginx} proxy_pass {upstream}; }}"""
            # A compressed page is so small that a copy is cheaper than `sendfile`.
            upstream, tuning = "http://gzip", "sendfile off;"
        elif not row.nginx:  # That also holds for a plain page, but not for a large file.
            locations = f"location ~ /big/ {{ proxy_pass {upstream}; }}"
            tuning = "sendfile off;"
        if self.peer_port:
            more = f"upstream peer {{ server 127.0.0.1:{self.peer_port}; {KEEP_ALIVE} }}"
            locations = "location /peer/ { proxy_cache off; proxy_pass http://peer; }"
        text = f"""{self.render_tuning()}
  ssl_certificate {pem}; ssl_certificate_key {pem}; ssl_protocols TLSv1.3;
  map $args $clean_args {{ ~^(.*)(utm_[a-z]+|gclid|fbclid)=[^&]*&?(.*)$ $1$3; default $args; }}
  upstream origin {{ {origins} {KEEP_ALIVE} }}
  proxy_set_header Host $host;
  proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;
  {row.nginx_http} {more}
  error_page 497 =308 https://$host$request_uri; server_names_hash_bucket_size 128;
  server {{ listen 127.0.0.1:{self.port} {"ssl" * row.uses_tls}; return 404; }}
  server {{
    listen 127.0.0.1:{self.port}; server_name {row.host};
    proxy_cache main;
    proxy_cache_use_stale error timeout updating; proxy_cache_background_update on; {locations}
    location / {{ {tuning} {row.nginx} proxy_pass {upstream}; }}
  }}"""
        return _fill_in(self, text)

    def sign_url(self, _host: str, path: str) -> str:
        """Return `path` with the signature that `secure_link` requires."""
        digest = hashlib.md5(f"{_EXPIRES_S}{path} {SIGNING_SECRET}".encode()).digest()
        return f"{path}?e={_EXPIRES_S}&s={base64.urlsafe_b64encode(digest).decode().rstrip('=')}"
