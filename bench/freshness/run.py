"""Compares background checks with nginx, a crawler and a purge plugin, on access logs.

This is a simulation, so the load of the host does not matter. The exit code is 1 if a target is
missed. docs/benchmarks/freshness.md has the method and the results.
"""

from __future__ import annotations

import argparse
import json
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.freshness.caches import Nginx, Result, replay_neurocache, skip_warm_up
from bench.freshness.site import SITES, apply_edits, list_sitemap, load_public, make_site
from bench.prediction.log_formats import read_log
from bench.results import print_progress, write_section
from neuro.features.learning.stale.change_history import PAGE_AGE_S_MAX

if TYPE_CHECKING:
    from collections.abc import Iterator

    from bench.simulation.scenario_simulation import Scenario

EDITS_FILE: Final = Path(__file__).with_name("wordpress_edits.json")
EDITS_A_DAY: Final = (3, 30)
THEMES: Final = {"twentytwentythree": "", "twentytwentyone": ", sidebar"}
PRODUCT: Final = "**NeuroCache**"
TARGETS: Final = {
    "wordpress-2016": Result(1.8, 0.06, 5_227),
    "semicomplete": Result(0.7, 0, 6_112),
    "epa": Result(2.5, 0.91, 23_407),
    "nasa": Result(0, 0.14, 20_145),
    "nasa-august": Result(0, 0.05, 22_896),
    "wordpress-2016, 3 edits a day": Result(1.8, 0.06, 4_428),
    "wordpress-2016, 3 edits a day, sidebar": Result(1.8, 0, 4_841),
    "wordpress-2016, 30 edits a day": Result(1.8, 0.06, 10_612),
    "wordpress-2016, 30 edits a day, sidebar": Result(7.6, 0, 13_679),
}
"""The results of an idealized model of the design."""
WAIT_POINTS_MAX: Final = 2
OUTDATED_POINTS_MAX: Final = 0.2
FETCH_FACTOR_MAX: Final = 1.2


def compare(site: Scenario, *, has_plugin: bool) -> dict[str, Result]:
    """Return the result of each cache. The crawler may send as many requests as the checks."""
    site = skip_warm_up(site)
    product, stale = replay_neurocache(site, uses_ppo=True), Nginx(site).replay()
    crawls = product.fetches - stale.fetches
    results = {
        "nginx, stale for 10 h": Nginx(site, PAGE_AGE_S_MAX).replay(),
        "nginx, stale at any age": stale,
        "with a crawler": Nginx(site, crawls_a_day=crawls).replay(),
    }
    if has_plugin:
        caches = {
            "with a purge plugin": Nginx(site, purges="related"),
            "with both": Nginx(site, crawls_a_day=crawls, purges="related"),
            "purging and crawling all at each edit": Nginx(
                site, crawls_a_day=len(list_sitemap(site)), purges="all"
            ),
        }
        results |= {title: cache.replay() for title, cache in caches.items()}
    else:
        results["NeuroCache, baseline instead of PPO"] = replay_neurocache(site, uses_ppo=False)
    return results | {PRODUCT: product}


def vary_edits(name: str, site: Scenario) -> Iterator[tuple[str, Scenario]]:
    """Yield a title and a site for each rate of edits and each recorded theme."""
    recorded = json.loads(EDITS_FILE.read_text())
    for seed, rate in enumerate(EDITS_A_DAY):
        for theme, note in THEMES.items():
            yield (
                f"{name}, {rate} edits a day{note}",
                apply_edits(site, recorded[theme], rate, seed),
            )


def meets_target(result: Result, target: Result) -> bool:
    """Whether a result is within the tolerances of its target."""
    return (
        result.waits <= target.waits + WAIT_POINTS_MAX
        and result.outdated <= target.outdated + OUTDATED_POINTS_MAX
        and result.fetches <= target.fetches * FETCH_FACTOR_MAX
    )


def format_table(columns: dict[str, dict[str, Result]]) -> Iterator[str]:
    """Yield the lines of a Markdown table with one column per site."""
    yield f"| Cache | {' | '.join(columns)} |"
    yield "|---|" + "---|" * len(columns)
    for cache in next(iter(columns.values())):
        yield f"| {cache} | {' | '.join(str(each[cache]) for each in columns.values())} |"
    if columns.keys() <= TARGETS.keys():
        yield f"| Target | {' | '.join(str(TARGETS[name]) for name in columns)} |"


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
    if options.edits:
        sites = dict(each for name, site in sites.items() for each in vary_edits(name, site))
    columns, missed = {}, []
    for name, site in sites.items():
        columns[name] = compare(site, has_plugin=options.edits)
        print_progress(f"{name}: {columns[name][PRODUCT]}")
        if name in TARGETS and not meets_target(columns[name][PRODUCT], TARGETS[name]):
            missed.append(f"\n**Missed:** the target for {name}.")
    legend = "Each cell: % of the views that wait; % that are outdated; origin requests per day.\n"
    print(text := "\n".join([legend, *format_table(columns), *missed]))
    if options.write:
        write_section("freshness.md", "edits" if options.edits else "logs", text)
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
