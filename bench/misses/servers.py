"""The servers from `bench.hits`, configured for the miss benchmarks, and a fast origin.

The configurations enable origin keep-alive, revalidation, and TLS on both sides. Each proxy uses
TLS to the origin for the host `SECURE_HOST` and plaintext for all others.
"""

from __future__ import annotations

import contextlib
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from bench.hits import servers
from bench.hits.load import read_text
from bench.hits.servers import MEMORY_BYTES, Server
from tests.support.certificates import make_certificate
from tests.support.ports import reserve_port

BODY_BYTES: Final = 1_024
POST_BYTES: Final = 100
SECURE_HOST: Final = "secure.test"
SECURE_ADDRESS: Final = "127.0.0.2"
"""Address for TLS. The same port is plaintext on 127.0.0.1, so one port identifies a server."""


def write_certificate(server: Server) -> Path:
    """Write the combined certificate and key file that all servers of a run share."""
    file = server.folder.parent / "certificate.pem"
    if not file.exists():
        certificate = make_certificate(SECURE_HOST)
        file.write_bytes(certificate.chain_pem + certificate.key_pem)
    return file


def start(stack: contextlib.ExitStack, *together: Server) -> None:
    """Start servers, and register them to stop when `stack` exits."""
    with ThreadPoolExecutor() as pool:
        for server in together:
            stack.callback(server.stop)
        list(pool.map(Server.start, together))


class FastOrigin(servers.Nginx):
    """An origin with one body for all URLs. The first path segment selects the kind of response."""

    name = "origin"

    def sites(self) -> str:
        """Return the site configuration. Requests of the wrong kind fail or are logged."""
        pem, body = write_certificate(self), f'return 200 "{"x" * BODY_BYTES}";'
        page = f"add_header Cache-Control no-store; {body}"
        stored = f"add_header Cache-Control max-age=3600; {body}"
        return f"""
  default_type text/plain; log_format mark ""; map $status $is_full {{ 304 0; default 1; }}
  map $request_method$content_length $is_no_post {{ POST{POST_BYTES} 0; default 1; }}
  server {{
    listen 127.0.0.1:{self.port} backlog=1024;
    location = /count {{ stub_status; }}
    location /page/ {{ {page} }}
    location /h2/ {{ {page} }}
    location /post/ {{  # `return` would respond before the upload arrives; `mirror` waits for it
      if ($is_no_post) {{ return 400; }}
      mirror /none; empty_gif; error_page 405 = @posted;
    }}
    location @posted {{ {page} }}
    location /new/ {{ {stored} }}
    location /vary/ {{ add_header Vary Accept-Encoding; {stored} }}
    location /304/ {{
      access_log {self.folder}/full.log mark if=$is_full;
      add_header Cache-Control max-age=1; add_header ETag '"1"';
      if ($http_if_none_match = '"1"') {{ return 304; }}
      {body}
    }}
    location / {{ return 404; }}
  }}
  server {{
    listen {SECURE_ADDRESS}:{self.port} ssl backlog=1024; ssl_protocols TLSv1.3;
    ssl_certificate {pem}; ssl_certificate_key {pem};
    location /tls-origin/ {{ {page} }}
    location / {{ return 404; }}
  }}"""


def count_unvalidated(origin: Server) -> int:
    """Count the origin's responses under `/304/` that were not 304. Each logs one byte."""
    return (origin.folder / "full.log").stat().st_size


@dataclass
class Node(servers.NeuroCache):
    """A NeuroCache node with one core per thread. Scenarios add `extra_args` and `config`."""

    extra_args: tuple[str, ...] = ()
    config: str = ""
    content_port: int = field(default_factory=reserve_port)

    def command(self) -> list[str]:
        """Write the configuration file and return the extended base command."""
        if self.threads > 1:
            cores = sorted(os.sched_getaffinity(0))[: self.threads]
            self.launcher = ("taskset", "-c", ",".join(map(str, cores)))
        file = self.folder / "neurocache.toml"
        file.write_text(self.config)
        return [
            *super().command(), "--config", str(file),
            "--content-bind", f"127.0.0.1:{self.content_port}", *self.extra_args,
        ]  # fmt: skip

    def read_metrics(self) -> dict[str, float]:
        """Scrape the node's metrics, keyed by name and labels without the `neurocache_` prefix."""
        lines = read_text(self.admin_port, "/metrics").splitlines()
        samples = (line.rpartition(" ") for line in lines if line.startswith("neurocache_"))
        return {name.removeprefix("neurocache_"): float(value) for name, _, value in samples}


class NeuroCache(Node):
    """A NeuroCache node in front of `FastOrigin`."""

    def command(self) -> list[str]:
        """Add a site with a TLS origin, and return the command."""
        self.config += f"""
[[site]]
hosts = ["{SECURE_HOST}"]
origins = ["https://{SECURE_ADDRESS}:{self.origin_port}"]
tls_ca_file = "{write_certificate(self)}"
tls_server_name = "{SECURE_HOST}"
"""
        return super().command()


class Nginx(servers.Nginx):
    """nginx without the cache lock and open file cache, which only help with repeated URLs."""

    def sites(self) -> str:
        """Return the configuration of two sites that share one cache."""
        pem, kept = write_certificate(self), "keepalive 128; keepalive_requests 1000000000;"
        return f"""
  proxy_cache_path {self.folder}/cache keys_zone=main:64m max_size={MEMORY_BYTES} inactive=1h
    use_temp_path=off;
  proxy_http_version 1.1; proxy_set_header Connection "";
  proxy_cache main; proxy_cache_revalidate on;
  ssl_certificate {pem}; ssl_certificate_key {pem};
  ssl_protocols TLSv1.3; proxy_ssl_protocols TLSv1.3;
  upstream origin {{ server 127.0.0.1:{self.origin_port}; {kept} }}
  upstream secure {{ server {SECURE_ADDRESS}:{self.origin_port}; {kept} }}
  server {{
    listen 127.0.0.1:{self.port} backlog=1024; listen {SECURE_ADDRESS}:{self.port} ssl http2;
    location / {{ proxy_pass http://origin; }}
  }}
  server {{
    listen 127.0.0.1:{self.port}; server_name {SECURE_HOST};
    location / {{ proxy_pass https://secure; }}
  }}"""


class HAProxy(Server):
    """HAProxy, as the baseline cost of a proxy without a cache."""

    name = "haproxy"
    program = "haproxy"

    def command(self) -> list[str]:
        """Configure one thread and origin connections shared by all clients, and return the
        command.
        """
        config = self.folder / "haproxy.cfg"
        config.write_text(f"""
global
  nbthread 1
  maxconn 400
defaults
  mode http
  http-reuse always
  timeout connect 5s
  timeout client 300s
  timeout server 300s
frontend edge
  bind 127.0.0.1:{self.port}
  bind {SECURE_ADDRESS}:{self.port} ssl crt {write_certificate(self)} alpn h2
  use_backend secure if {{ hdr(host) {SECURE_HOST} }}
  default_backend origin
backend origin
  server origin 127.0.0.1:{self.origin_port}
backend secure
  server origin {SECURE_ADDRESS}:{self.origin_port} ssl verify none
""")
        return ["haproxy", "-db", "-f", str(config)]


class Varnish(servers.Varnish):
    """Varnish, which supports TLS neither to clients nor to the origin."""

    def command(self) -> list[str]:
        """Configure Varnish to keep stale objects and revalidate them synchronously."""
        return [*super().command(), "-p", "default_grace=0", "-p", "default_keep=3600"]


class TrafficServer(servers.TrafficServer):
    """Traffic Server with a directory and write backlog large enough for all small objects."""

    def command(self) -> list[str]:
        """Append to the base configuration, where later records win, and return the command."""
        command, etc = super().command(), self.folder / "etc"
        pem = write_certificate(self)
        (etc / "ssl_multicert.config").write_text(f"dest_ip=* ssl_cert_name={pem}\n")
        remap = etc / "remap.config"
        secure = f"map http://{SECURE_HOST}/ https://{SECURE_ADDRESS}:{self.origin_port}/\n"
        remap.write_text(secure + remap.read_text())
        ports = f"{self.port}:ip-in=127.0.0.1 {self.port}:ssl:ip-in={SECURE_ADDRESS}"
        with (etc / "records.config").open("a") as records:
            records.write(f"""\
CONFIG proxy.config.http.server_ports STRING {ports}
CONFIG proxy.config.ssl.client.verify.server.policy STRING DISABLED
CONFIG proxy.config.cache.min_average_object_size INT {BODY_BYTES}
CONFIG proxy.config.cache.agg_write_backlog INT {64 << 20}
""")
        return command


SERVERS: Final[dict[str, type[Server]]] = {
    kind.name: kind for kind in (NeuroCache, Nginx, HAProxy, Varnish, TrafficServer)
}
