"""nginx and Varnish from the packages of Debian 13, with the tuning that the benchmarks share.

A benchmark adds only what its job needs, such as listeners, cache keys and rules.
"""

from __future__ import annotations

import os
import shlex
from abc import abstractmethod
from typing import Final

from bench import servers
from bench.comparison.programs import locate_debian_program
from bench.compiler import find_c_compiler
from bench.results import read_version

KEEP_ALIVE: Final = "keepalive 512; keepalive_requests 1000000000;"
"""The directives of each of nginx's `upstream` blocks."""


class Peer(servers.Server):
    """A server from the packages of Debian 13."""

    @classmethod
    def missing(cls) -> str:
        """Download the packages if necessary. Raises `PackagesUnavailable` if that fails."""
        locate_debian_program(cls.program)
        return ""

    @classmethod
    def read_version(cls) -> str:
        """Return the major and minor version of the package."""
        return read_version(*locate_debian_program(cls.program), "-V")


class Nginx(Peer):
    """nginx. A subclass returns `render_tuning()` and its servers from `sites`.

    nginx's cache manager sleeps for 10 s once a cache is below `max_size`, and the cache grows to
    several times that size meanwhile. A benchmark that fills the cache therefore keeps adding
    objects to the zone `timer`. That zone is then always above its own limit, which makes the
    manager check both zones every 250 ms.

    Attributes:
        min_uses: `proxy_cache_min_uses`. A value above 1 keeps URLs that are requested only once
            out of the cache, which can help only if the cache is full.
        main_directives: Directives outside of the `http` block.
    """

    name = "nginx"
    program = "nginx"
    connections_max = 4_096
    min_uses = 1
    main_directives = ""

    @abstractmethod
    def sites(self) -> str:
        """Return the content of the `http` block."""

    def render_tuning(self, keys_mib: int = 16) -> str:
        """Return the shared directives of the `http` block, with the zones `main` and `timer`."""
        at, size = self.folder, self.disk_bytes or servers.MEMORY_BYTES
        return f"""
  sendfile on; tcp_nopush on; output_buffers 2 256k;
  ssl_buffer_size 64k; http3_stream_buffer_size 192k;
  open_file_cache max=1000; open_file_cache_min_uses 2;
  proxy_cache_path {at}/cache levels=2 keys_zone=main:{keys_mib}m max_size={size} inactive=1d
    use_temp_path=off manager_files=10000;
  proxy_cache_path {at}/timer keys_zone=timer:1m max_size=1 manager_files=1 manager_sleep=250ms;
  proxy_cache_min_uses {self.min_uses}; proxy_cache_lock on; proxy_cache_revalidate on;
  proxy_http_version 1.1; proxy_buffers 16 64k; proxy_buffer_size 16k;
  proxy_set_header Connection "";"""

    @staticmethod
    def render_timer_location(path: str) -> str:
        """Return a `location` that stores the origin's responses for `path` in the zone `timer`."""
        caching = "proxy_cache timer; proxy_cache_min_uses 1; proxy_cache_valid 1h;"
        return f"location = {path} {{ {caching} proxy_pass http://origin; }}"

    def command(self) -> list[str]:
        """Configure the workers with keep-alive and no access log, and return the command."""
        config, at = self.folder / "nginx.conf", self.folder
        user = "user root;" if os.geteuid() == 0 else ""
        config.write_text(f"""{self.main_directives}
{user} daemon off; worker_processes {self.workers}; pid {at}/nginx.pid; pcre_jit on;
error_log {at}/error.log; worker_rlimit_nofile {self.connections_max + 4_096};
events {{ worker_connections {self.connections_max}; }}
http {{
  access_log off; keepalive_requests 1000000000; keepalive_timeout 300s;
  client_body_temp_path {at}/body; proxy_temp_path {at}/proxy;
  fastcgi_temp_path {at}/fastcgi; uwsgi_temp_path {at}/uwsgi; scgi_temp_path {at}/scgi;
{self.sites()}
}}
""")
        *loader, program = locate_debian_program(self.program)
        # Unlike glibc's allocator, jemalloc returns the memory of a burst to the kernel.
        loader += ["--preload", "libjemalloc.so.2"]
        return [*loader, program, "-e", f"{at}/error.log", "-c", str(config)]


class Varnish(Peer):
    """Varnish with malloc storage. A subclass adds a listener and a backend to `command`."""

    name = "varnish"
    program = "varnishd"

    def render_storage(self) -> str:
        """Return the kind and the arguments of the storage `cache`."""
        return f"malloc,{self.disk_bytes}"

    def command(self) -> list[str]:
        """Return the command with the shared parameters."""
        parameters = (
            *("feature=+http2", "gzip_level=1", "default_keep=86400", "nuke_limit=10000"),
            *(f"thread_pools={self.workers}", "thread_pool_min=1000", "timeout_idle=300"),
            "lru_interval=0",
            f"cc_command=exec {shlex.join(find_c_compiler())} -O2 -fpic -shared -o %o %s",
        )
        return [
            *locate_debian_program(self.program),
            *("-F", "-j", "none", "-n", f"{self.folder}/work"),
            *("-s", f"cache={self.render_storage()}"),
            *(word for parameter in parameters for word in ("-p", parameter)),
        ]


class VarnishWithHitch(Varnish):
    """Varnish behind its TLS terminator Hitch, which supports HTTP/1.1 and HTTP/2.

    Attributes:
        has_access_log: Whether varnishncsa writes `access.log`.
    """

    has_access_log = False

    @abstractmethod
    def render_vcl(self) -> str:
        """Return the VCL that follows the definition of the backend."""

    def command(self) -> list[str]:
        """Write the VCL, and return a shell command that runs all programs."""
        backend = f'backend default {{ .host = "127.0.0.1"; .port = "{self.origin_port}"; }}'
        (self.folder / "main.vcl").write_text(f"vcl 4.1;\n{backend}\n{self.render_vcl()}")
        at, pem = shlex.quote(str(self.folder)), shlex.quote(str(servers.write_certificate(self)))
        user = "--user nobody --group nogroup" if os.geteuid() == 0 else ""
        admin, logger, hitch = (
            shlex.join(locate_debian_program(name))
            for name in ("varnishadm", "varnishncsa", "hitch")
        )
        varnish = super().command()
        if not self.has_access_log:  # Nothing reads the log in shared memory then.
            varnish += ["-p", "vsl_mask=none", "-p", "vsl_space=1m"]
        script = f"""
{shlex.join(varnish)} -f {at}/main.vcl -a {at}/proxy.sock,PROXY,mode=666 &
until {admin} -n {at}/work status | grep -q running; do sleep 0.1; done
{f"{logger} -n {at}/work -w {at}/access.log &" if self.has_access_log else ""}
{hitch} --frontend '[127.0.0.1]:{self.port}' --backend {at}/proxy.sock --write-proxy-v2 {user} \
  --alpn-protos h2,http/1.1 --backlog 1024 --ocsp-dir '' --log-level 0 \
  --workers {self.workers} {pem}
wait"""
        return ["sh", "-c", script]
