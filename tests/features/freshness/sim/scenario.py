"""What a seed chooses about the site, the cluster and the clients."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Final

REQUESTS_PER_S: Final = 8
ORIGIN_PERCENT: Final = 5
DAY_S: Final = 86_400
DAY_SEEDS: Final = 1_000
"""One of this many seeds runs for a day. Such a seed costs as much as 100 others."""
NOISES: Final = ("nonce", "clock", "counter", "time version", "teasers", "large teasers")
ORIGIN_FAULTS: Final = ("outage", "ban", "failing page", "hanging page", "failing file")
NODE_FAULTS: Final = ("restart", "crash", "partition", "full cache", "frozen disk")
DISRUPTIONS: Final = ("writes", "posts", "searches", "hosts", "ports")
_PAGE_RANGES: Final = {(5, 12): 800, (13, 45): 165, (46, 160): 30, (161, 500): 4, (501, 2_000): 1}
"""The weights make a typical seed cheap."""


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
    stale_while_revalidate_s: int
    has_reloads: bool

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
    """Choose a scenario. Most have only a few of the difficulties, so that none hides another."""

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
        stale_while_revalidate_s=DAY_S if later.random() < 0.15 else 0,
        has_reloads=later.random() < 0.15,
    )
