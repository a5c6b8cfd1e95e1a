"""NeuroCache with the WordPress recipe, and other caches that are configured for its job.

Each terminates TLS and HTTP/2, logs every request, caches text in compressed form, revalidates
expired pages, ignores tracking parameters, and bypasses the cache for logged-in users.
"""

from __future__ import annotations

import itertools
import re
import subprocess
import sys
from typing import TYPE_CHECKING, Final

from bench import peers, servers
from bench.comparison.programs import DEBIAN_ROOT, locate_debian_program
from bench.comparison.site import HOST, PAGE_TTL_S, PURGE_INTERVAL_S, RECIPE_TTL_S
from bench.results import ROOT
from bench.servers import Node, write_certificate
from neuro.config.sites.recipes import RECIPES
from neuro.features.learning.gpt.active_model import DISABLE_VARIABLE
from neuro.util import scaled_clock

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

_SHARED_PATHS: Final = "wp-includes|wp-content/themes"
_PURGE_MODULE: Final = DEBIAN_ROOT / "usr/lib/nginx/modules/ngx_http_cache_purge_module.so"
_TRACKING: Final = "(utm_[a-z]+|gclid|fbclid)=[^&]*&?"


class Origin(servers.Server):
    """The process of `bench.comparison.origin`."""

    name = "origin"
    seed = 0
    page_ttl_s = PAGE_TTL_S
    changes = "two-kinds"
    wikispeedia: Path | None = None

    def environment(self) -> dict[str, str]:
        """Make this checkout importable."""
        return {"PYTHONPATH": str(ROOT)}

    def command(self) -> list[str]:
        """Return the command that runs the module."""
        versions = self.folder.with_name("versions")
        arguments = [self.port, versions, self.seed, self.page_ttl_s, self.changes]
        if self.wikispeedia:
            arguments.append(self.wikispeedia)
        return [sys.executable, "-m", "bench.comparison.origin", *map(str, arguments)]


class Cache(servers.Server):
    """A server in the comparison. `disk_bytes` is the size of its cache.

    Attributes:
        uses_page_cache: Whether the cache is in files, which need not be mapped or resident.
        protocols: `h2`, `h3`, or `mixed` for HTTP/3 in half of the visits.
        purge_interval_s: Time between the edits with a purge.
        has_crawler: Whether a crawler requests the pages of the sitemap through the cache.
        reference: The server that runs beside this one.
        time_scale: How much faster than real time its TTL for pages and its limits run.
        holds_whole_site: Whether nothing is ever evicted.
        setting: For a point of the trade-off chart, how long or how often it serves stale.
    """

    title = ""
    cache_path = "cache"
    uses_page_cache = False
    protocols = "mixed"
    purge_interval_s = PURGE_INTERVAL_S
    has_crawler = False
    reference = "nginx-tuned"
    time_scale = 1
    holds_whole_site = False
    setting = ""

    @property
    def page_ttl_s(self) -> int:
        """The recipe's TTL for a page that has none from the origin."""
        return RECIPE_TTL_S // self.time_scale

    def purge(self, send: Callable[..., object], path: str) -> None:
        """Purge a URL by calling `send` with a method and a path."""
        send("PURGE", path)

    def maintain(self, send: Callable[..., object]) -> None:
        """Send the requests that the server needs 5 times per second, if any."""

    def check_models(self) -> None:
        """Raise `RuntimeError` if the server's status shows other models than it should run."""

    def measure_lock_wait_s(self, log: bytes) -> float:  # noqa: ARG002
        """Return the time that the requests in a part of the access log spent polling a lock."""
        return 0

    def measure_cache_bytes(self) -> int:
        """Return the space that the cache really occupies."""
        command = ["du", "-sB1", str(self.folder / self.cache_path)]
        # du reports an error for each file that is evicted while it runs.
        return int(subprocess.run(command, capture_output=True, check=False).stdout.split()[0])


class NeuroCache(Cache, Node):
    """A node with the recipe as it ships."""

    title = "NeuroCache"
    cache_path = "data/arena"
    uses_page_cache = True
    hosts: tuple[str, ...] = (HOST,)
    """Each is a site with `rules`."""
    rules = RECIPES["wordpress"].rules
    sections = ""
    """The configuration outside of the sites."""
    models: tuple[str, ...] = ("GPT-2", "PPO")

    def command(self) -> list[str]:
        """Write the configuration and return the command."""
        pem = write_certificate(self)
        pem.chmod(0o600)
        self.config = f'[admin]\npurge_from = ["127.0.0.1"]\n{self.sections}'
        rules = self.rules.replace('ttl = "10m"', f'ttl = "{self.page_ttl_s}s"')
        for host in self.hosts:
            self.config += f'[[site]]\nhosts = ["{host}"]\n'
            self.config += f'origins = ["http://127.0.0.1:{self.origin_port}"]\n{rules}'
        log = ("--access-log", "--access-log-file", f"{self.folder}/access.log")
        return [*Node.command(self), "--tls", f"{pem},{pem}", *log]

    def environment(self) -> dict[str, str]:
        """Scale the node's limits in time."""
        return {scaled_clock.VARIABLE: str(self.time_scale)}

    def check_models(self) -> None:
        """Compare `models` with the node's status."""
        prediction = self.read_api("prediction")
        learning = self.read_api("policy")["learning"]
        found = []
        if "next" in prediction and prediction["next"]["model"]["name"]:
            found.append("GPT-2")
        if learning["is_on"] or any(each["is_active"] for each in learning["savings"]):
            found.append("PPO")
        if tuple(found) != self.models:
            raise RuntimeError(f"the node runs the models {found}, expected {list(self.models)}")


class NeuroCacheWithHandRule(NeuroCache):
    """The same node with the hand rule instead of GPT-2."""

    name = "neurocache-hand-rule"
    title = "Hand rule instead of GPT-2"
    reference = NeuroCache.name
    models = ("PPO",)

    def environment(self) -> dict[str, str]:
        """Keep the node from loading a model."""
        return super().environment() | {DISABLE_VARIABLE: "1"}


class NeuroCacheWithFormulas(NeuroCache):
    """The same node with the baseline policies for eviction, refresh-ahead and stale serving."""

    name = "neurocache-formulas"
    title = "Formulas instead of PPO"
    reference = NeuroCache.name
    models = ("GPT-2",)
    sections = "[policy]\nonline_learning = false\n"


class NeuroCacheWithoutLearning(NeuroCache):
    """The same node without prediction, predictive delivery, a staleness budget and PPO."""

    name = "neurocache-plain"
    title = "NeuroCache, no learning"
    models = ()
    rules = re.sub(r"(?m)^(predictive_delivery .*|\[\[site.stale]](\n.+)+)", "", NeuroCache.rules)
    sections = (
        "[prediction]\nenabled = false\ntraining = false\n"
        "[policy]\nonline_learning = false\nadaptive_ttl = false\n"
    )


class PreviousNeuroCache(NeuroCache):
    """The default node of another release, with that release's recipe."""

    name = "neurocache-previous"
    title = "NeuroCache, previous release"
    rules = 'recipe = "wordpress"\n[[site.ttl]]\ncontent_types = ["text/html"]\nttl = "10m"\n'


class Nginx(Cache, peers.Nginx):
    """nginx with the purge module. It serves an expired response only if the origin fails.

    nginx compresses after its cache. To avoid that on each hit, misses for text pass through a
    second `server` that compresses them.
    """

    title = "nginx"
    uses_page_cache = True
    connections_max = 12_288  # Each QUIC stream takes one.
    image_min_uses = 1
    shared_paths = _SHARED_PATHS
    """The files that logged-in users get from the cache too."""
    rule_condition = "$is_logged_in"
    """Speculation rules are sent if this is empty."""
    compressor_directives = ""
    directives = "proxy_cache_use_stale error timeout;"
    main_directives = f'load_module "{_PURGE_MODULE}";'
    _timer_keys = itertools.count()

    def sites(self) -> str:
        """Return the configuration."""
        at, pem = self.folder, write_certificate(self)
        image_min_uses = 1 if self.holds_whole_site else self.image_min_uses
        return f"""{self.render_tuning(keys_mib=128 if self.holds_whole_site else 16)}
  ssl_certificate {pem}; ssl_certificate_key {pem}; ssl_protocols TLSv1.3;
  upstream origin {{ server 127.0.0.1:{self.origin_port}; {peers.KEEP_ALIVE} }}
  upstream gzip {{ server unix:{at}/gzip.sock; {peers.KEEP_ALIVE} }}
  map $args $clean_args {{ ~^(.*){_TRACKING}(.*)$ $1$3; default $args; }}
  map $http_accept_encoding $encoding {{ ~gzip gzip; }}
  map $http_cookie $is_logged_in {{ ~wordpress_logged_in 1; }}
  map $uri $is_bypassed {{ ~^/({self.shared_paths})/ 0; default $is_logged_in; }}
  map {self.rule_condition}$sent_http_content_type $rules {{ ~^text/html '"/rules.json"'; }}
  log_format timed '$remote_addr - $remote_user [$time_local] "$request" $status $body_bytes_sent '
    '"$http_referer" "$http_user_agent" $upstream_cache_status $request_time';
  gzip on; gzip_vary on; gzip_proxied any; gzip_types text/css text/javascript;
  proxy_set_header Host $host;
  proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
  proxy_set_header X-Forwarded-Proto https;
  server {{
    listen unix:{at}/gzip.sock backlog=4096; {self.compressor_directives}
    location / {{ proxy_pass http://origin; }}
  }}
  server {{
    listen {self.address}:{self.port} ssl backlog=1024; http2 on;
    listen {self.address}:{self.port} quic reuseport rcvbuf=4m sndbuf=4m; quic_gso on;
    add_header Alt-Svc 'h3=":{self.port}"; ma=86400';
    access_log {at}/access.log timed buffer=64k flush=1s;
    proxy_cache main; proxy_cache_key $host$uri?$clean_args:$encoding; proxy_ignore_headers Vary;
    proxy_cache_valid 200 {self.page_ttl_s}s;
    {self.directives}
    proxy_cache_bypass $is_bypassed; proxy_no_cache $is_bypassed;
    location / {{ if ($is_logged_in) {{ proxy_pass http://origin; }} proxy_pass http://gzip; }}
    location ^~ /wp-content/uploads/ {{
      proxy_cache_min_uses {image_min_uses}; proxy_pass http://origin;
    }}
    location ~ ^/({_SHARED_PATHS})/ {{ proxy_pass http://gzip; }}
    location = /purge {{ allow 127.0.0.1; deny all; proxy_cache_purge main $host$args?:gzip; }}
    {self.render_timer_location("/count")}
  }}"""

    def purge(self, send: Callable[..., object], path: str) -> None:
        """Request the module's location."""
        send("GET", f"/purge?{path}")

    def maintain(self, send: Callable[..., object]) -> None:
        """Add an object to the zone `timer`."""
        send("GET", f"/count?{next(self._timer_keys)}")

    def measure_lock_wait_s(self, log: bytes) -> float:
        """Count 500 ms, the period of `proxy_cache_lock`, for each hit that took at least that.

        This is an upper bound, because a part of the last period was the wait for the origin.
        """
        return 0.5 * len(re.findall(rb'(?m)^(?!127\.0\.0\.1 ).*" HIT (?!0\.[0-4])', log))


class TunedNginx(Nginx):
    """nginx with stale serving at any age, a hover rule for all links, and a sitemap crawler.

    It caches an image only at its fourth request. That leaves more of the cache to the pages,
    whose misses take 10 times as long.
    """

    name = "nginx-tuned"
    title = "nginx, tuned"
    has_crawler = True
    image_min_uses = 4
    directives = """
    proxy_cache_use_stale error timeout updating; proxy_cache_background_update on;
    add_header Speculation-Rules $rules;
    location = /rules.json {
      default_type application/speculationrules+json; expires 1d;
      return 200 '{"prefetch":[{"where":{"href_matches":"/*"},"eagerness":"moderate"}]}';
    }"""


class ExpertNginx(TunedNginx):
    """The tuned nginx with the settings of an expert, and a limit on the age of a stale page.

    It compresses harder, prefetches sooner and for logged-in users too, and gives those users its
    cached images. Only a response header can limit the age, so the compressing `server` adds one.
    """

    shared_paths = f"{_SHARED_PATHS}|wp-content/uploads"
    rule_condition = ""
    directives = TunedNginx.directives.replace(" updating;", ";").replace("moderate", "eager")
    stale_s = 0

    def sites(self) -> str:
        """Return the configuration."""
        stale_s = self.stale_s // self.time_scale
        self.compressor_directives = "gzip_comp_level 9; add_header Cache-Control $lifetime;"
        lifetime = f"max-age={self.page_ttl_s}, stale-while-revalidate={stale_s}"
        return f'map $upstream_http_cache_control $lifetime {{ "" "{lifetime}"; }}{super().sites()}'


def _make_expert_pair(
    outdated_max: str, stale: str, stale_s_max: int
) -> tuple[type[Cache], type[Cache]]:
    """Return a node and an nginx with the expert's settings, for one point of each curve."""

    class OneNginx(ExpertNginx):
        name = f"nginx-stale-{stale.replace(' ', '-')}"
        title = f"nginx, stale for {stale}"
        setting = stale
        stale_s = stale_s_max

    class OneNode(NeuroCache):
        name = f"neurocache-outdated-{outdated_max.removeprefix('1/')}"
        title = f"NeuroCache, outdated_max {outdated_max}"
        setting = outdated_max
        reference = OneNginx.name
        # A node has no setting for the compression level or the eagerness.
        rules = NeuroCache.rules.replace('"1/200"', f'"{outdated_max}"').replace(
            '"/wp-content/themes/*",', '"/wp-content/themes/*", "/wp-content/uploads/*",'
        )

    return OneNode, OneNginx


EXPERT_PAIRS: Final = (
    _make_expert_pair("off", "10 min", 600),
    _make_expert_pair("1/1000", "40 min", 2_400),
    _make_expert_pair("1/200", "2 h", 7_200),
    _make_expert_pair("1/100", "30 days", 30 * 86_400),
)


class Varnish(Cache, peers.VarnishWithHitch):
    """Varnish with malloc storage, behind its TLS terminator Hitch, and varnishncsa for the log."""

    title = "Varnish"
    protocols = "h2"
    has_access_log = True

    def render_vcl(self) -> str:
        """Return the rules of the recipe."""
        return f"""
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
  if (!beresp.http.Cache-Control) {{ set beresp.ttl = {self.page_ttl_s}s; }}
}}
"""

    def measure_cache_bytes(self) -> int:
        """Return the allocated bytes of the storage."""
        command = [*locate_debian_program("varnishstat"), "-n", f"{self.folder}/work", "-1"]
        return int(subprocess.check_output([*command, "-I", "SMA.cache.g_bytes"]).split()[1])


CACHES: Final[dict[str, type[Cache]]] = {
    kind.name: kind
    for kind in (
        NeuroCache,
        NeuroCacheWithoutLearning,
        Nginx,
        TunedNginx,
        Varnish,
        NeuroCacheWithHandRule,
        NeuroCacheWithFormulas,
        PreviousNeuroCache,
    )
} | {kind.name: kind for pair in EXPERT_PAIRS for kind in pair}
