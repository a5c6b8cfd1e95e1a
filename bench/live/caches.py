"""The caches that the live benchmark compares."""

from __future__ import annotations

import contextlib
import re
import subprocess
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.results import save_results
from neuro.config.sites.recipes import RECIPES
from tests.support.node_process import ServedNode, wait_until
from tests.support.ports import reserve_port
from tests.support.programs import find_program

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

_STATUS_PATHS: Final = ("/api/v1/prediction", "/api/v1/policy")
"""The final status of each node is saved, to explain a result."""
_NGINX: Final = """
daemon off; master_process off; pid {directory}/pid;
events {{ worker_connections 1024; }}
http {{
  access_log off; client_body_temp_path body; proxy_temp_path proxy;
  fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
  proxy_cache_path cache keys_zone=site:16m inactive=30d;
  server {{
    listen 127.0.0.1:{port};
    location / {{
      proxy_pass {origin}; proxy_http_version 1.1;
      proxy_cache site; proxy_cache_lock on; proxy_cache_background_update on;
    }}
  }}
}}
"""


class Cache(NamedTuple):
    """One row of the results."""

    title: str
    node_count: int = 0
    """0 for nginx."""
    has_prefetch: bool = True
    has_budget: bool = True
    stale_s: int = 0


CACHES: Final = {
    "nginx": Cache("nginx"),
    "nginx-5m": Cache("nginx, stale-while-revalidate of 5 minutes", stale_s=300),
    "nginx-1h": Cache("nginx, stale-while-revalidate of 1 hour", stale_s=3_600),
    "nginx-1d": Cache("nginx, stale-while-revalidate of 1 day", stale_s=86_400),
    "off": Cache("1 node, no prefetch or budget", 1, has_prefetch=False, has_budget=False),
    "prefetch-1": Cache("1 node, prefetch only", 1, has_budget=False),
    "prefetch-3": Cache("3 nodes, prefetch only", 3, has_budget=False),
    "recipe-1": Cache("**1 node, recipe**", 1),
    "recipe-3": Cache("**3 nodes, recipe**", 3),
}


@contextlib.contextmanager
def run_nginx(directory: Path, origin: str) -> Iterator[list[int]]:
    """Run nginx as a cache, and yield its port."""
    port, file = reserve_port(), directory / "nginx.conf"
    file.write_text(_NGINX.format(directory=directory, port=port, origin=origin))
    command = [find_program("nginx") or "nginx", "-e", "stderr", "-c", str(file)]
    with subprocess.Popen([*command, "-p", str(directory)]) as process:
        try:
            wait_until((directory / "pid").exists, "nginx listens")
            yield [port]
        finally:
            process.terminate()


@contextlib.contextmanager
def run_nodes(
    cache: Cache, directory: Path, origin: str, program: Sequence[str], speed: int
) -> Iterator[list[int]]:
    """Run a cluster with the WordPress recipe, and yield the ports of its nodes."""
    rules, file = RECIPES["wordpress"].rules, directory / "neurocache.toml"
    if not cache.has_budget:
        rules = re.sub(r"\[\[site\.stale\]\]\n.*|origin_percent = .*", "", rules)
    file.write_text(f'[[site]]\nhosts = ["site.test"]\norigins = ["{origin}"]\n{rules}')
    ids = range(1, cache.node_count + 1)
    peers = ",".join(f"{node}=127.0.0.1:{reserve_port()}/{reserve_port()}" for node in ids)
    flags = [
        *("--config", str(file), "--peers", peers, "--threads", "1"),
        *("--set", f"prediction.time_scale={speed}"),
        *("--set", f"prediction.enabled={str(cache.has_prefetch).lower()}"),
    ]
    with contextlib.ExitStack() as stack:
        nodes = []
        for number in ids:
            (own := directory / str(number)).mkdir()
            node = ServedNode(own, *flags, "--id", str(number), memory="256MiB", program=program)
            stack.enter_context(node.process)
            stack.callback(node.process.kill)
            nodes.append(node)
        for node in nodes:
            node.wait_until_ready()
        yield [node.edge.port for node in nodes]
        states = [[node.get_json(path)[1] for path in _STATUS_PATHS] for node in nodes]
        save_results(f"live-{directory.name}", states)
