"""A node, nginx and Varnish, each of which terminates TLS and caches one site without a log."""

from __future__ import annotations

from typing import Final

from bench import peers, servers
from bench.servers import SECURE_HOST, write_certificate


class Cache(servers.Server):
    """A server in the benchmark.

    Attributes:
        exceeds_memory: Whether the cache is larger than the server's memory limit.
    """

    title = ""
    protocols: tuple[str, ...] = ("h1", "h2", "h3")
    exceeds_memory = False


class NeuroCache(Cache, servers.Node):
    """A node with its default settings."""

    title = "NeuroCache"

    def command(self) -> list[str]:
        """Return the command."""
        pem, site = write_certificate(self), f"{SECURE_HOST}=http://127.0.0.1:{self.origin_port}"
        return [*super().command(), "--site", site, "--tls", f"{pem},{pem}"]


class Nginx(Cache, peers.Nginx):
    """nginx. It ignores `Vary`, because all requests have the same headers."""

    title = "nginx"
    # The default of 32 threads per worker takes more CPU time, and reads no faster.
    main_directives = "thread_pool default threads=4;"

    def sites(self) -> str:
        """Return the configuration."""
        pem = write_certificate(self)
        # Without threads, each read from the disk would block all connections of the worker.
        disk = "aio threads;" if self.exceeds_memory else ""
        return f"""{self.render_tuning()}
  ssl_certificate {pem}; ssl_certificate_key {pem}; ssl_protocols TLSv1.3;
  upstream origin {{ server 127.0.0.1:{self.origin_port}; {peers.KEEP_ALIVE} }}
  server {{
    listen {self.address}:{self.port} ssl reuseport backlog=1024; http2 on;
    listen {self.address}:{self.port} quic reuseport rcvbuf=4m sndbuf=4m; quic_gso on;
    proxy_cache main; proxy_ignore_headers Vary; {disk}
    location / {{ proxy_pass http://origin; }}
  }}"""


class Varnish(Cache, peers.VarnishWithHitch):
    """Varnish, with file storage if the cache exceeds the memory."""

    title = "Varnish"
    protocols = ("h1", "h2")

    def render_storage(self) -> str:
        """Return the storage. Objects are read sequentially, so readahead helps."""
        if self.exceeds_memory:
            return f"file,{self.folder}/storage,{self.disk_bytes},4096,sequential"
        return super().render_storage()

    def render_vcl(self) -> str:
        """Return rules that ignore cookies and `Vary`, and omit two optional headers."""
        return """
sub vcl_recv { return (hash); }
sub vcl_backend_response { unset beresp.http.Vary; }
sub vcl_deliver { unset resp.http.Via; unset resp.http.X-Varnish; }
"""


CACHES: Final[dict[str, type[Cache]]] = {kind.name: kind for kind in (NeuroCache, Nginx, Varnish)}
