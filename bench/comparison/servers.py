"""NeuroCache with the WordPress recipe, and three other caches that are configured for its job.

Each terminates TLS and HTTP/2, logs every request, caches text in compressed form, revalidates
expired pages, ignores tracking parameters, and bypasses the cache for logged-in users.
"""

from __future__ import annotations

import itertools
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench import servers
from bench.comparison.site import HOST
from bench.results import ROOT
from bench.servers import Node, write_certificate
from neuro.config.sites.recipes import RECIPES

if TYPE_CHECKING:
    from collections.abc import Callable

_SHARED_PATHS: Final = "wp-includes|wp-content/themes"
_TRACKING: Final = "(utm_[a-z]+|gclid|fbclid)=[^&]*&?"


class Origin(servers.Server):
    """The process of `bench.comparison.origin`."""

    name = "origin"

    def environment(self) -> dict[str, str]:
        """Make this checkout importable."""
        return {"PYTHONPATH": str(ROOT)}

    def command(self) -> list[str]:
        """Return the command that runs the module."""
        return [sys.executable, "-m", "bench.comparison.origin", str(self.port)]


class Cache(servers.Server):
    """A server in the comparison. `disk_bytes` is the size of its cache.

    Attributes:
        uses_page_cache: Whether the cache takes memory that the kernel attributes to no process.
    """

    title = ""
    cache_path = "cache"
    uses_page_cache = False

    def purge(self, send: Callable[..., object], path: str) -> None:
        """Purge a URL by calling `send` with a method, a path and optional headers."""
        send("PURGE", path)

    def measure_cache_bytes(self) -> int:
        """Return the space that the cache really occupies."""
        command = ["nice", "-n19", "du", "-sB1", str(self.folder / self.cache_path)]
        # du reports an error for each file that is evicted while it runs.
        return int(subprocess.run(command, capture_output=True, check=False).stdout.split()[0])


class NeuroCache(Cache, Node):
    """A node with the unchanged recipe, and the defaults for everything else."""

    title = "NeuroCache"
    cache_path = "data/arena"

    def command(self) -> list[str]:
        """Write the configuration and return the command."""
        pem = write_certificate(self)
        pem.chmod(0o600)
        self.config = (
            f'[admin]\npurge_from = ["127.0.0.1"]\n[[site]]\nhosts = ["{HOST}"]\n'
            f'origins = ["http://127.0.0.1:{self.origin_port}"]\n{RECIPES["wordpress"].rules}'
        )
        log = ("--access-log", "--access-log-file", f"{self.folder}/access.log")
        return [*Node.command(self), "--tls", f"{pem},{pem}", *log]


class Nginx(Cache, servers.Nginx):
    """nginx without third-party modules.

    nginx compresses after its cache. To avoid that on each hit, misses for text pass through a
    second `server` that compresses them.

    Its cache manager sleeps for 10 s once a cache is below `max_size`, and the cache grows to
    several times that size meanwhile. The zone `timer` is always above its own limit, which makes
    the manager check both zones every 250 ms.
    """

    title = "nginx"
    uses_page_cache = True
    _timer_keys = itertools.count()

    def sites(self) -> str:
        """Return the configuration."""
        at, pem = self.folder, write_certificate(self)
        keep_alive = "keepalive 256; keepalive_requests 1000000000;"
        return f"""
  ssl_certificate {pem}; ssl_certificate_key {pem}; ssl_protocols TLSv1.3;
  open_file_cache max=1000; open_file_cache_min_uses 2; output_buffers 2 64k;
  proxy_cache_path {at}/cache levels=2 keys_zone=main:16m max_size={self.disk_bytes} inactive=1d
    use_temp_path=off manager_files=10000;
  proxy_cache_path {at}/timer keys_zone=timer:1m max_size=1 manager_files=1 manager_sleep=250ms;
  upstream origin {{ server 127.0.0.1:{self.origin_port}; {keep_alive} }}
  upstream gzip {{ server unix:{at}/gzip.sock; {keep_alive} }}
  map $args $clean_args {{ ~^(.*){_TRACKING}(.*)$ $1$3; default $args; }}
  map $http_accept_encoding $encoding {{ ~gzip gzip; }}
  map $http_cookie $is_logged_in {{ ~wordpress_logged_in 1; }}
  map $remote_addr $is_purge {{ 127.0.0.1 $http_x_purge; }}
  gzip on; gzip_vary on; gzip_proxied any; gzip_types text/css text/javascript;
  proxy_http_version 1.1; proxy_buffers 16 64k; proxy_buffer_size 16k;
  proxy_set_header Connection ""; proxy_set_header Host $host;
  proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
  proxy_set_header X-Forwarded-Proto https;
  server {{ listen unix:{at}/gzip.sock; location / {{ proxy_pass http://origin; }} }}
  server {{
    listen 127.0.0.1:{self.port} ssl http2 backlog=1024;
    access_log {at}/access.log combined buffer=64k flush=1s;
    proxy_cache main; proxy_cache_key $host$uri?$clean_args:$encoding; proxy_ignore_headers Vary;
    proxy_cache_lock on; proxy_cache_revalidate on;
    proxy_cache_use_stale error timeout updating; proxy_cache_background_update on;
    proxy_cache_bypass $is_logged_in $is_purge; proxy_no_cache $is_logged_in;
    location / {{ if ($is_logged_in) {{ proxy_pass http://origin; }} proxy_pass http://gzip; }}
    location ^~ /wp-content/uploads/ {{ proxy_pass http://origin; }}
    location ~ ^/({_SHARED_PATHS})/ {{
      proxy_cache_bypass $is_purge; proxy_no_cache 0; proxy_pass http://gzip;
    }}
    location = /count {{ proxy_cache timer; proxy_cache_valid 1h; proxy_pass http://origin; }}
  }}"""

    def command(self) -> list[str]:
        """Enable the JIT compiler for regular expressions, and return the command."""
        return [*servers.Nginx.command(self), "-g", "pcre_jit on;"]

    def purge(self, send: Callable[..., object], path: str) -> None:
        """Replace the cached page, because nginx has no purge, and add an object to `timer`."""
        send("GET", path, {"X-Purge": "1"})
        send("GET", f"/count?{next(self._timer_keys)}")


class Varnish(Cache):
    """Varnish with malloc storage, behind its TLS terminator Hitch, and varnishncsa for the log."""

    name = "varnish"
    title = "Varnish"
    program = "varnishd"

    @classmethod
    def missing(cls) -> str:
        """Also require Hitch."""
        has_hitch = shutil.which("hitch", path=servers.SEARCH_PATH)
        return super().missing() if has_hitch else "`hitch` is not installed"

    def command(self) -> list[str]:
        """Write the VCL, and return a shell command that runs the three programs."""
        (self.folder / "main.vcl").write_text(f"""vcl 4.1;
backend default {{ .host = "127.0.0.1"; .port = "{self.origin_port}"; }}
acl purgers {{ "127.0.0.1"; }}
sub vcl_recv {{
  if (req.method == "PURGE" && client.ip ~ purgers) {{ return (purge); }}
  if (req.http.Cookie ~ "wordpress_logged_in" && req.url !~ "^/({_SHARED_PATHS})/") {{
    return (pass);
  }}
  unset req.http.Cookie;
  if (req.url ~ "\\?") {{
    set req.url = regsub(regsuball(req.url, "{_TRACKING}", ""), "\\?$", "");
  }}
}}
sub vcl_backend_response {{
  if (beresp.http.Content-Type ~ "^text/") {{ set beresp.do_gzip = true; }}
}}
""")
        at, pem = shlex.quote(str(self.folder)), shlex.quote(str(write_certificate(self)))
        user = "--user nobody --group nogroup" if os.geteuid() == 0 else ""
        script = f"""
varnishd -F -j none -n {at}/work -f {at}/main.vcl -a {at}/proxy.sock,PROXY,mode=666 \
  -s cache=malloc,{self.disk_bytes} -p feature=+http2 -p gzip_level=1 -p default_keep=86400 \
  -p thread_pools=1 -p thread_pool_min=1000 -p timeout_idle=300 &
until varnishadm -n {at}/work status | grep -q running; do sleep 0.1; done
varnishncsa -n {at}/work -w {at}/access.log &
hitch --frontend '[127.0.0.1]:{self.port}' --backend {at}/proxy.sock --write-proxy-v2 {user} \
  --alpn-protos h2,http/1.1 --backlog 1024 --ocsp-dir '' --log-level 0 {pem}
wait"""
        return ["sh", "-c", script]

    def measure_cache_bytes(self) -> int:
        """Return the allocated bytes of the storage."""
        command = ["varnishstat", "-n", f"{self.folder}/work", "-1", "-f", "SMA.cache.g_bytes"]
        return int(subprocess.check_output(command).split()[1])


class TrafficServer(Cache):
    """Traffic Server with its bundled plugins. Its RAM cache can hold the whole disk cache."""

    name = "trafficserver"
    title = "Traffic Server"
    program = "traffic_server"

    def environment(self) -> dict[str, str]:
        """Select the run root, which overrides all compiled-in directories."""
        return {"TS_RUNROOT": str(self.folder)}

    def command(self) -> list[str]:
        """Write runroot.yaml and the configuration files, and return the command."""
        folders = {
            "prefix": self.folder, "exec_prefix": self.folder, "bindir": Path("/usr/bin"),
            "sbindir": Path("/usr/bin"), "sysconfdir": self.folder / "etc",
            "datadir": self.folder / "share", "includedir": self.folder / "include",
            "libdir": Path("/usr/lib/trafficserver"),
            "libexecdir": Path("/usr/lib/trafficserver/modules"),
            "localstatedir": self.folder / "run", "runtimedir": self.folder / "run",
            "logdir": self.folder, "mandir": self.folder / "man",
            "infodir": self.folder / "info", "cachedir": self.folder / "cache",
        }  # fmt: skip
        lines = "".join(f"{name}: {path}\n" for name, path in folders.items())
        (self.folder / "runroot.yaml").write_text(lines)
        for name in ("sysconfdir", "localstatedir", "logdir", "cachedir", "datadir"):
            folders[name].mkdir(exist_ok=True)
        etc = folders["sysconfdir"]
        combined = (
            '%<chi> - - [%<cqtn>] "%<cqtx>" %<pssc> %<pscl> "%<{Referer}cqh>" "%<{User-Agent}cqh>"'
        )
        files = {
            "ssl_multicert.config": f"dest_ip=* ssl_cert_name={write_certificate(self)}",
            "remap.config": f"map https://{HOST}/ http://127.0.0.1:{self.origin_port}/",
            "bypass.config": "cond %{READ_REQUEST_HDR_HOOK}\n"
            "cond %{CLIENT-HEADER:Cookie} /wordpress_logged_in/\n"
            f"cond %{{CLIENT-URL:PATH}} /^({_SHARED_PATHS.replace('/', '.')})/ [NOT]\n"
            "set-config proxy.config.http.cache.http 0",
            "compress.config": "cache true\nsupported-algorithms gzip\n"
            "compressible-content-type text/*",
            "plugin.config": f"header_rewrite.so {etc}/bypass.config\n"
            "cachekey.so --exclude-match-params=^(utm_|gclid|fbclid)\n"
            f"compress.so {etc}/compress.config",
            "logging.yaml": f"logging:\n  formats: [{{name: combined, format: '{combined}'}}]\n"
            "  logs: [{filename: access.log, format: combined}]",
            "storage.config": f"{folders['cachedir']} {self.disk_bytes}",
            "ip_allow.yaml": "ip_allow: [{apply: in, ip_addrs: 0/0, action: allow, methods: ALL}]",
            "records.config": self._records(),
        }
        for name, text in files.items():
            (etc / name).write_text(f"{text}\n")
        return ["traffic_server"]

    def _records(self) -> str:
        values: dict[str, int | str] = {
            "http.server_ports": f"{self.port}:ssl:ip-in=127.0.0.1",
            "exec_thread.autoconfig": 0, "exec_thread.limit": 1, "exec_thread.affinity": 4,
            "accept_threads": 1, "task_threads": 1, "cache.threads_per_disk": 8,
            "cache.ram_cache.size": self.disk_bytes, "cache.ram_cache_cutoff": 8 << 20,
            "log.logging_enabled": 3, "diags.debug.enabled": 0, "admin.user_id": "#-1",
            "url_remap.remap_required": 1, "reverse_proxy.enabled": 1,
            "http.cache.http": 1, "http.insert_response_via_str": 0, "http.wait_for_cache": 1,
            "http.keep_alive_no_activity_timeout_in": 300, "net.connections_throttle": 30000,
            "body_factory.enable_customizations": 0, "cache.agg_write_backlog": 64 << 20,
        }  # fmt: skip
        return "".join(
            f"CONFIG proxy.config.{name} {'INT' if isinstance(value, int) else 'STRING'} {value}\n"
            for name, value in values.items()
        )


CACHES: Final[dict[str, type[Cache]]] = {
    kind.name: kind for kind in (NeuroCache, Nginx, Varnish, TrafficServer)
}
