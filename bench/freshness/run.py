"""Compares background checks with nginx, a crawler and a purge plugin, on access logs.

This is a simulation, so the load of the host does not matter. The exit code is 1 if a target is
missed. docs/benchmarks/freshness.md has the method and the results.
"""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.freshness.caches import Nginx, Result, replay_neurocache, skip_warm_up
from bench.freshness.site import SITES, apply_edits, list_sitemap, load_public, make_site
from bench.prediction.log_formats import read_log
from bench.results import print_progress, render_table, write_chart, write_section
from bench.simulation.simulated_checks import Edit
from neuro.engine.cache.change_rates import PAGE_AGE_S_MAX

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.simulation.scenario_simulation import Scenario

EDITS_FILE: Final = Path(__file__).with_name("wordpress_edits.json")
EDITS_A_DAY: Final = (3, 30)
THEMES: Final = {"twentytwentythree": "", "twentytwentyone": ", sidebar"}
PRODUCT: Final = "**NeuroCache**"
CRAWLER: Final = "nginx, crawler"
SAVES: Final = "saves as hints"
WRITES: Final = "also a harmless write every 30 s"
NO_SAVES: Final = "no save seen"
HOURLY_TEXT: Final = "saves as hints, text that changes hourly"
WRITE_INTERVAL_S: Final = 30
_LOG_REFERENCES: Final = {
    "epa": 0.83,
    "nasa": 0.14,
    "nasa-august": 0.0,
    "semicomplete": 0.0,
    "wordpress-2016": 0.06,
}
_EDIT_REFERENCES: Final = {
    "wordpress-2016, 3 edits a day": (0.0, 0.37, 0.37),
    "wordpress-2016, 3 edits a day, sidebar": (0.0, 0.06, 0.06),
    "wordpress-2016, 30 edits a day": (0.92, 0.98, 1.04),
    "wordpress-2016, 30 edits a day, sidebar": (4.66, 4.60, 4.48),
}
REFERENCES: Final = _LOG_REFERENCES | {
    f"{name}, {variant}": outdated
    for name, row in _EDIT_REFERENCES.items()
    for variant, outdated in zip((SAVES, WRITES, NO_SAVES), row, strict=True)
}
"""The recorded percentages of outdated views that the targets refer to. On the logs, the reference
invalidates a site at each recognized save. With edits, it is a prototype of the plan.
"""
WAIT_POINTS_MAX: Final = 0.5
OUTDATED_POINTS_MAX: Final = 0.2
METRICS: Final = (
    "Views that wait (%)",
    "Crawler requests that wait (%)",
    "Outdated views (%)",
    "Origin requests per day",
)


def compare(site: Scenario, product: Result) -> dict[str, Result]:
    """Return the result of each cache. The crawler may send as many requests as the checks."""
    stale = Nginx(site).replay()
    crawls = product.fetches - stale.fetches
    results = {
        "nginx, stale for 10 h": Nginx(site, PAGE_AGE_S_MAX).replay(),
        "nginx, stale at any age": stale,
        CRAWLER: Nginx(site, crawls_a_day=crawls).replay(),
    }
    return results | {PRODUCT: product}


def compare_plugins(site: Scenario, results: dict[str, Result]) -> dict[str, Result]:
    """Add the caches whose application purges them to the result of `compare`."""
    others = dict(results)
    product = others.pop(PRODUCT)
    crawls = product.fetches - Nginx(site).replay().fetches
    caches = {
        "nginx, purge plugin": Nginx(site, purges="related"),
        "nginx, plugin and crawler": Nginx(site, crawls_a_day=crawls, purges="related"),
        "nginx, purge and crawl all": Nginx(
            site, crawls_a_day=len(list_sitemap(site)), purges="all"
        ),
    }
    return others | {title: cache.replay() for title, cache in caches.items()} | {PRODUCT: product}


def vary_edits(name: str, site: Scenario) -> Iterator[tuple[str, Scenario]]:
    """Yield a title and a site for each rate of edits and each recorded theme."""
    recorded = json.loads(EDITS_FILE.read_text())
    for seed, rate in enumerate(EDITS_A_DAY):
        for theme, note in THEMES.items():
            yield (
                f"{name}, {rate} edits a day{note}",
                apply_edits(site, recorded[theme], rate, seed),
            )


def vary_hints(site: Scenario) -> dict[str, Scenario]:
    """Return variants of a site that differ in what a node sees, but not in the edits."""
    first_s, last_s = site.traffic.requests[0].at_s, site.traffic.requests[-1].at_s
    writes = map(Edit, range(int(first_s), int(last_s), WRITE_INTERVAL_S))
    return {
        SAVES: site,
        WRITES: replace(site, edits=sorted([*site.edits, *writes])),
        NO_SAVES: replace(site, edits=()),
        HOURLY_TEXT: replace(site, has_hourly_text=True),
    }


def list_misses(name: str, results: dict[str, Result]) -> list[str]:
    """Return the targets that NeuroCache misses on a site."""
    product, nginx = results[PRODUCT], results[CRAWLER]
    excess = {
        "waits": product.waits - nginx.waits - WAIT_POINTS_MAX,
        "outdated views": product.outdated - REFERENCES.get(name, inf) - OUTDATED_POINTS_MAX,
    }
    return [target for target, points in excess.items() if points > 0]


def format_caches(sites: dict[str, dict[str, Result]]) -> str:
    """Render a row for each cache on each site."""
    rows = [["Site", "Cache", *METRICS]]
    for site, results in sites.items():
        for index, (cache, result) in enumerate(results.items()):
            rows.append(["" if index else site, cache, *result.format_cells()])
    return render_table(rows, 2)


def format_variants(sites: dict[str, dict[str, Result]]) -> str:
    """Render NeuroCache's result on each site, and the outdated views of nginx with a crawler."""
    rows = [["Site", *METRICS, "Outdated with nginx and a crawler (%)"]]
    for site, results in sites.items():
        rows.append([site, *results[PRODUCT].format_cells(), f"{results[CRAWLER].outdated:.2f}"])
    return render_table(rows)


def write_edits_chart(sites: dict[str, dict[str, Result]]) -> None:
    """Chart the outdated views of each cache."""
    panels = {
        site: {cache.strip("*"): result.outdated for cache, result in results.items()}
        for site, results in sites.items()
    }
    write_chart("freshness", "Outdated page views in % (lower is better)", panels)


def measure(name: str, site: Scenario) -> dict[str, Result]:
    """Replay a site in NeuroCache and in nginx."""
    product = replay_neurocache(site)
    print_progress(f"{name}: {'; '.join(product.format_cells())}")
    return compare(site, product)


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--traces", type=Path, help="directory of the public logs")
    source.add_argument("--log", type=Path, help="an access log in the combined format")
    parser.add_argument("--site", nargs="+", choices=SITES, help="only these public logs")
    parser.add_argument("--edits", action="store_true", help="apply the recorded edits")
    parser.add_argument("--write", action="store_true", help="update the documentation")
    options = parser.parse_args(arguments)
    if options.log:
        if not (requests := [*read_log(options.log)]):
            parser.error(f"`{options.log}` has no successful GET request")
        sites = {options.log.name: make_site(requests, options.log)}
    else:
        names = options.site or (["wordpress-2016"] if options.edits else SITES)
        sites = {name: load_public(name, options.traces) for name in names}
    rows, columns = {}, {}
    for name, log in sites.items():
        scored = skip_warm_up(log)
        if not options.edits:
            rows[name] = columns[name] = measure(name, scored)
            continue
        for title, site in vary_edits(name, scored):
            for variant, varied in vary_hints(site).items():
                rows[f"{title}, {variant}"] = measure(f"{title}, {variant}", varied)
            columns[title] = compare_plugins(site, rows[f"{title}, {SAVES}"])
    tables = [format_caches(columns), *([format_variants(rows)] if options.edits else [])]
    print(text := "\n\n".join(tables))
    if options.write:
        write_section("freshness.md", "edits" if options.edits else "logs", text)
        if options.edits:
            write_edits_chart(columns)
    missed = [f"{name}: {each}" for name in rows for each in list_misses(name, rows[name])]
    print(*(f"Missed: {each}" for each in missed), sep="\n")
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
