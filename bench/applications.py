"""Times how soon the changes of real applications appear behind NeuroCache and behind nginx.

The applications and their changes are those of tests/applications, and `TEST_PROGRAM` selects the
binary. docs/benchmarks/applications.md has the method and the results.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import sys
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, NamedTuple

from bench.results import ROOT, print_progress, write_section
from neuro.config.sites.recipes import RECIPES
from neuro.util.units import parse_duration_ms
from tests.applications import editors
from tests.applications.deployment import open_deployment
from tests.applications.harness import Installation
from tests.applications.scenario import Scenario
from tests.support.ports import reserve_port

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from tests.applications.editors import Change

APPLICATIONS = {
    "WordPress": editors.WORDPRESS,
    "Ghost": editors.GHOST,
    "MediaWiki": editors.MEDIAWIKI,
    "Static files": editors.STATIC,
}
CHANGES = ("edit", "scheduled post", "deployment")
VIEW_INTERVAL_S = 2
QUIET_S = 120
"""The pause before each change behind a node, in which the hint of the previous one expires."""
APPEAR_S_MAX = 900

_NGINX = """
proxy_cache_path cache keys_zone=pages:1m inactive=1d;
server {{
    listen 127.0.0.1:{port};
    location / {{
        proxy_pass http://127.0.0.1:{application_port}; proxy_http_version 1.1;
        proxy_set_header Host $http_host; proxy_redirect off;
        proxy_buffer_size 32k; proxy_buffers 64 32k;
        proxy_cache pages; proxy_cache_valid 200 301 {ttl_s}s;
        proxy_ignore_headers Cache-Control Expires;
        proxy_cache_bypass $http_cookie; proxy_no_cache $http_cookie;
        proxy_cache_use_stale updating error timeout;
        proxy_cache_background_update on; proxy_cache_lock on;
    }}
}}
"""
_HEADER = """\
| Application | Cache | All pages cached | Edit | Scheduled post | Deployment |
|---|---|---:|---:|---:|---:|"""


class Result(NamedTuple):
    """The times of one application behind both caches. Delays are keyed by the kind of change."""

    application: str
    ttl_s: int
    warm_s: float
    node_delays_s: dict[str, float]
    nginx_delays_s: dict[str, float]

    def render(self) -> str:
        """Return a table row for each cache."""
        node = " | ".join(f"{self.node_delays_s[name]:.0f} s" for name in CHANGES)
        nginx = " | ".join(f"{self.nginx_delays_s[name]:.0f} s" for name in CHANGES)
        return (
            f"| {self.application} | **NeuroCache** | {self.warm_s:.0f} s | {node} |\n"
            f"| | nginx, TTL {self.ttl_s // 60} min | on first view | {nginx} |"
        )


def read_page_ttl_s(recipe: str) -> int:
    """Return the TTL of a recipe's pages, which is that of its first rule that overrides one."""
    (site,) = tomllib.loads(RECIPES[recipe].text)["site"]
    rule = next(each for each in site["ttl"] if each.get("mode") == "override")
    return parse_duration_ms(rule["ttl"]) // 1_000


def make_changes(scenario: Scenario) -> Iterator[Change]:
    """Make the application's changes one by one, up to the last of `CHANGES`."""
    remaining = set(CHANGES)
    changes = scenario.application.change(scenario.site)
    while remaining:
        change = next(changes)
        remaining.discard(change.name)
        yield change._replace(saved_s=change.saved_s or time.time())


def measure_delays_s(scenario: Scenario, changes: Iterable[Change]) -> dict[str, float]:
    """View each changed page and the front page at an interval, until both equal the origin's.

    Returns:
        The time from each change to that view.
    Raises:
        TimeoutError: A change has not appeared within `APPEAR_S_MAX`.
    """
    pending = {change.name: change for change in changes}
    paths = {"/", *(change.path for change in pending.values())}
    outdated = {path: scenario.read_origin(path) for path in paths}
    """The origin's version of each page that the visitor has not yet got."""
    delays_s = {}
    deadline_s = time.time() + APPEAR_S_MAX
    while time.time() < deadline_s:
        outdated = {path: new for path, new in outdated.items() if scenario.read_view(path) != new}
        for name, change in list(pending.items()):
            if outdated.keys().isdisjoint({"/", change.path}):
                assert change.saved_s is not None
                delays_s[name] = time.time() - change.saved_s
                del pending[name]
        if not pending:
            return delays_s
        time.sleep(VIEW_INTERVAL_S)
    raise TimeoutError(f"pages still outdated after {APPEAR_S_MAX} s: {sorted(outdated)}")


def follow_node(scenario: Scenario) -> dict[str, float]:
    """Make each change on a quiet site, and return the delays."""
    delays_s: dict[str, float] = {}
    time.sleep(QUIET_S)
    for change in make_changes(scenario):
        delays_s |= measure_delays_s(scenario, [change])
        if not delays_s.keys() >= set(CHANGES):
            time.sleep(QUIET_S)
    return delays_s


def start_nginx(scenario: Scenario, ttl_s: int, stack: contextlib.ExitStack) -> None:
    """Put a caching nginx in front of the application."""
    site = scenario.site
    nginx = Installation(site.folder.parent / "nginx", reserve_port(), site.url, stack)
    nginx.start_nginx(_NGINX.format(port=nginx.port, application_port=site.port, ttl_s=ttl_s))
    site.entry_port = nginx.port


def follow_nginx(scenario: Scenario, ttl_s: int) -> dict[str, float]:
    """Cache all pages, make all changes in the middle of their TTL, and return the delays."""
    started_s = time.time()
    for path in scenario.listed:
        scenario.site.view(path)
    cached_s = (started_s + time.time()) / 2
    time.sleep(cached_s + ttl_s / 2 - time.time())
    return measure_delays_s(scenario, list(make_changes(scenario)))


def install(names: Sequence[str], stack: contextlib.ExitStack) -> dict[str, Scenario]:
    """Install each of these applications once."""
    sites = [stack.enter_context(open_deployment()) for _ in names]
    with ThreadPoolExecutor() as pool:
        scenarios = pool.map(Scenario, sites, [APPLICATIONS[name] for name in names])
    return dict(zip(names, scenarios, strict=True))


def measure(names: Sequence[str]) -> list[Result]:
    """Measure both caches. The nodes fill their caches one at a time, and then all runs overlap."""
    ttls_s = {name: read_page_ttl_s(APPLICATIONS[name].recipe) for name in names}
    nginx_runs, node_runs, warm_s = {}, {}, {}
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(2 * len(names)) as pool:
        print_progress("installing the applications")
        behind_nginx = install(names, stack)
        behind_node = install(names, stack)
        for name, scenario in behind_node.items():
            print_progress(f"starting a node for {name}")
            warm_s[name] = scenario.start()
            assert not scenario.problems
            node_runs[name] = pool.submit(follow_node, scenario)
        for name, scenario in behind_nginx.items():
            start_nginx(scenario, ttls_s[name], stack)
            nginx_runs[name] = pool.submit(follow_nginx, scenario, ttls_s[name])
    return [
        Result(name, ttls_s[name], warm_s[name], node_runs[name].result(), run.result())
        for name, run in nginx_runs.items()
    ]


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the table, and with `--write` also put it into the README and the benchmark's page."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=APPLICATIONS, default=list(APPLICATIONS))
    parser.add_argument("--write", action="store_true", help="update the README and the page")
    options = parser.parse_args(arguments)
    table = "\n".join([_HEADER, *(result.render() for result in measure(options.only))])
    load = os.getloadavg()[2]
    dated = f"{table}\n\nMeasured on {time.strftime('%F')}, at a load average of {load:.1f}."
    print(dated)
    if options.write:
        write_section(str(ROOT / "README.md"), "applications", table)
        write_section("applications.md", "applications", dated)
    return 0


if __name__ == "__main__":
    sys.exit(main())
