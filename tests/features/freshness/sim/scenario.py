"""What a seed chooses about the site, the cluster and the clients."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Final

REQUESTS_PER_S: Final = 8
HOUR_S: Final = 3_600
DAY_S: Final = 86_400
DAY_SEEDS: Final = 1_000
"""One of this many seeds runs for a day. Such a seed costs as much as 100 others."""
NOISES: Final = ("nonce", "clock", "counter", "time version", "teasers", "large teasers")
ORIGIN_FAULTS: Final = ("outage", "ban", "failing page", "hanging page", "failing file")
NODE_FAULTS: Final = ("restart", "crash", "partition", "full cache", "frozen disk")
DISRUPTIONS: Final = ("writes", "posts", "searches", "hosts", "ports")
_PAGE_RANGES: Final = {(5, 12): 800, (13, 45): 165, (46, 160): 30, (161, 500): 4, (501, 2_000): 1}
"""The weights make a typical seed cheap."""
_EXTENSIONS: Final = {
    "none": 700,
    "neighbors": 100,
    "no changes": 100,
    "many pages": 72,
    "hours of editing": 25,
    "thousands of pages": 3,
}
NEIGHBOR_PAGES_MAX: Final = 40


@dataclass(frozen=True)
class Scenario:
    page_count: int
    render_s: float
    ttl_s: int
    sitemap: str
    file_count: int
    lastmod: str
    index_lastmod: str
    validators: str
    noise: str
    is_noise_only_on_front: bool
    write_interval_s: float
    """The time between two harmless writes of a logged-in user, or 0 if there are none."""
    server_count: int
    has_rate_limit: bool
    has_obstacle: bool
    """Whether the pages are private at first."""
    has_wildcard_host: bool
    node_count: int
    region_count: int
    has_staleness_budget: bool
    disruptions: tuple[str, ...]
    faults: tuple[str, ...]
    quiet_s: float
    """The time before the first change."""
    change_count: int
    has_numeric_menu: bool
    """Whether two menus differ only in a number, as a counter does."""
    cache_control: str = ""
    """The last directive that the origin sends. Without any, the TTL is that of the site's rules."""
    has_reloads: bool = False
    has_translations: bool = False
    """Whether the pages vary by `Accept-Language`."""
    has_second_host: bool = False
    has_prices: bool = False
    neighbor_count: int = 0
    """The other sites on the same server. They never change."""
    are_neighbors_related: bool = False
    """Whether they are subdomains of the site, so that its hints reach them."""
    editing_s: float = 0.0
    """The time for which the changes continue, regardless of `change_count`."""
    origin_percent: int = 5
    configured_sitemap: str = ""
    allows_stale: bool = True
    """Whether the site's rules allow serving a page after its TTL."""

    @property
    def neighbor_page_count(self) -> int:
        return min(self.page_count, NEIGHBOR_PAGES_MAX)

    @property
    def budget_share(self) -> float:
        return self.origin_percent / 100

    @property
    def budget_s(self) -> float:
        """The origin time of a full budget."""
        return self.budget_share * DAY_S

    @property
    def turn_s(self) -> float:
        """The time for one check at the permitted pace."""
        return max(self.render_s, 1 / REQUESTS_PER_S)

    @property
    def has_sitemap(self) -> bool:
        return self.sitemap in ("file", "index")

    def find_region(self, node: int) -> int:
        return node % self.region_count


def draw_scenario(seed: int, random: Random) -> Scenario:
    """Choose a site with one host, one variant, a server of its own and a few changes.

    Most scenarios have only a few of the difficulties, so that none hides another.
    """

    def draw(share: float) -> bool:
        return random.random() < share

    is_day = seed % DAY_SEEDS == DAY_SEEDS - 1
    page_count = random.randint(*random.choices([*_PAGE_RANGES], [*_PAGE_RANGES.values()])[0])
    render_s = random.choice((0.002, 0.02, 0.1, 0.2, 0.3, 0.5, 1.0))
    if is_day:  # A budget runs out only on a site that is expensive to check.
        page_count = random.randint(20, 60)
        render_s = random.choice((0.3, 0.5))
    sitemap = random.choices(("file", "index", "feed", "none"), (6, 2, 1, 1))[0]
    node_count = random.choices((1, 2, 3, 4, 6), (50, 14, 28, 4, 4))[0]
    faults = ORIGIN_FAULTS + (NODE_FAULTS if node_count > 1 else ("restart",))
    # Drawing these from `random` would renumber the seeds of the special cases.
    later = Random(f"later {seed}")
    return Scenario(
        page_count=page_count,
        render_s=render_s,
        ttl_s=random.choice((60, 300, 3_600, 3_600)),
        sitemap=sitemap,
        file_count=random.randint(2, 5) if sitemap == "index" else 1,
        lastmod=random.choices(
            ("true", "missing", "constant", "date", "regenerated"), (6, 2, 1, 1, 1)
        )[0],
        index_lastmod=random.choice(("true", "missing", "constant")),
        validators=random.choices(("true", "missing", "constant"), (4, 4, 1))[0],
        noise=random.choice(NOISES) if draw(0.9 if is_day else 0.35) else "",
        is_noise_only_on_front=draw(0.4),
        write_interval_s=random.choice((15, 60)) if draw(0.3 if is_day else 0.06) else 0,
        server_count=2 if draw(0.15) else 1,
        has_rate_limit=draw(0.2),
        has_obstacle=not is_day and draw(0.04),
        has_wildcard_host=draw(0.1),
        node_count=node_count,
        region_count=random.randint(1, min(3, node_count)) if draw(0.3) else 1,
        has_staleness_budget=draw(0.5),
        disruptions=tuple(random.sample(DISRUPTIONS, random.randint(1, 2))) if draw(0.15) else (),
        faults=tuple(random.choices(faults, k=random.randint(1, 2))) if draw(0.35) else (),
        quiet_s=DAY_S if is_day else random.uniform(*random.choice([(5, 80)] * 11 + [(80, 700)])),
        change_count=random.choice((1, 1, 2, 2, 3, 5)),
        has_numeric_menu=later.random() < 0.5,
        cache_control="stale-while-revalidate" if later.random() < 0.15 else "",
        has_reloads=later.random() < 0.15,
    )


def extend_scenario(scenario: Scenario, random: Random) -> Scenario:
    """Add what many real sites have: variants, hosts, neighbors, more pages and more edits."""

    def draw(share: float) -> bool:
        return random.random() < share

    # Without a sitemap, the visitors of a wildcard host decide which host is checked.
    has_fixed_host = scenario.has_sitemap or not scenario.has_wildcard_host
    scenario = replace(
        scenario,
        validators="date" if draw(0.15) else scenario.validators,
        cache_control="max-age" if draw(0.2) else scenario.cache_control,
        has_translations=draw(0.2),
        has_second_host=draw(0.15) and has_fixed_host,
        has_prices=draw(0.08),
    )
    if scenario.quiet_s == DAY_S:
        return scenario
    match random.choices([*_EXTENSIONS], [*_EXTENSIONS.values()])[0]:
        case "neighbors":
            return replace(
                scenario, neighbor_count=random.randint(1, 3), are_neighbors_related=draw(0.6)
            )
        case "no changes":
            return replace(scenario, change_count=0)
        case "hours of editing":
            return replace(
                scenario,
                editing_s=random.uniform(1, 3) * HOUR_S,
                page_count=random.randint(10, 50),
                render_s=random.choice((0.1, 0.3, 0.5)),
                origin_percent=random.choice((1, 5)),
                disruptions=(),
            )
        case "many pages":
            return replace(scenario, page_count=random.randint(30, 200))
        case "thousands of pages":
            return replace(scenario, page_count=random.randint(1_000, 3_000))
    return scenario
