"""The workload of the comparison: its site, origin and visits, generated from fixed seeds.

docs/benchmarks/comparison.md gives the reason for each value.
"""

from __future__ import annotations

import functools
import itertools
import random
from typing import TYPE_CHECKING, Final

from bench.servers import SECURE_HOST

if TYPE_CHECKING:
    from collections.abc import Iterator

HOST: Final = SECURE_HOST
PAGE_COUNT: Final = 100_000
CLIENT_COUNT: Final = 20_000
TIME_SCALE: Final = 30
"""TTLs, think times and changes run this much faster than real time. Latencies do not."""
MINUTE_S: Final = 60 / TIME_SCALE
DAY_S: Final = 86_400 / TIME_SCALE
_DIGITS_TO_LETTERS: Final = str.maketrans("0123456789", "abcdefghij")
RECIPE_TTL_S: Final = 600
PAGE_TTL_S: Final = RECIPE_TTL_S // TIME_SCALE
PURGE_INTERVAL_S: Final = 30 / TIME_SCALE
CHANGE_INTERVALS_S: Final = tuple(hours * 3_600 / TIME_SCALE for hours in (6, 720, 720, 720))
"""Mean time between a page's changes without a purge, by its number modulo 4."""
CHANGE_MEDIAN_S, CHANGE_SIGMA = 3 * DAY_S, 2
"""The log-normal distribution of that time, as an alternative to two kinds of pages."""
THINK_SCALE_S, THINK_SHAPE, THINK_S_MAX = 30 / TIME_SCALE, 0.8, 600 / TIME_SCALE
PAGE_LATENCY_S, FILE_LATENCY_S = 0.3, 0.03
PAGE_SIGMA, REQUEST_SIGMA = 0.45, 0.3
"""Log-normal spread of the latency between pages, and between the requests for one URL."""
CHROMIUM_SHARE: Final = 0.7
HTTP3_SHARE: Final = 0.5
VISIT_COUNT: Final = 100_000
"""About 2 million requests, so that no visit is repeated in a published run."""
REQUESTS_PER_VISIT: Final = 20
"""A lower bound on the mean."""
PAGES_PER_VISIT: Final = 3
PAGES_PER_SHORT_VISIT: Final = 1.5
"""With this mean, two thirds of the visits have one page."""
RETURNING_SHARE: Final = 0.5
LOGGED_IN_SHARE: Final = 0.05
TRACKED_SHARE: Final = 0.1
THEME: Final = "/wp-content/themes/news/"
UPLOADS: Final = "/wp-content/uploads/"
THEME_BYTES: Final = {
    "style.css": 60_000, "blocks.css": 30_000, "library.js": 90_000, "menu.js": 8_000,
    "comments.js": 15_000, "text.woff2": 20_000, "bold.woff2": 20_000, "logo.jpg": 4_000,
}  # fmt: skip
_IMAGE_MEDIAN_BYTES: Final = {"lead.jpg": 30_000, "figure.jpg": 15_000, "thumbnail.jpg": 5_000}
_PAGE_MEDIAN_BYTES: Final = 40_000
_LINK_COUNT: Final = 6
_SITEMAP_PAGES: Final = 10_000
_THUMBNAILS: Final = 3
_POOL_BYTES: Final = 2 << 20
_WORDS: Final = (
    "air art bank book bridge city coast court farm film fire food forest game garden harbor "
    "health hill house island lake law market money music night park plan power rail rain river "
    "road school science ship snow sport spring street summer team town trade travel water winter"
)


def pick_page(rng: random.Random, page_count: int = PAGE_COUNT) -> int:
    """Return a page number, with a Zipf distribution of exponent 1."""
    return int(page_count ** rng.random()) - 1


def list_change_rates(*, is_log_normal: bool) -> list[float]:
    """Return each page's changes without a purge, per second."""
    rng = random.Random(4)
    if is_log_normal:
        return [rng.lognormvariate(0, CHANGE_SIGMA) / CHANGE_MEDIAN_S for _ in range(PAGE_COUNT)]
    return [1 / CHANGE_INTERVALS_S[page % len(CHANGE_INTERVALS_S)] for page in range(PAGE_COUNT)]


def _make_markup(rng: random.Random) -> bytes:
    """Return markup that gzip compresses to about a quarter, like real pages."""
    words = ["".join(rng.choices("etaoinshrdlucmfw", k=rng.randint(2, 9))) for _ in range(3_000)]
    weights = list(itertools.accumulate(1 / rank for rank in range(1, len(words) + 1)))
    return "".join(
        f'<div class="wp-block-group is-layout-{rng.choice(words[:20])}"><p class="has-text">'
        f"{' '.join(rng.choices(words, cum_weights=weights, k=14))}</p></div>\n"
        for _ in range(_POOL_BYTES // 100)
    ).encode()


class Site:
    """Pages with links, two images of their own, and the thumbnails of three linked pages."""

    pages_per_visit: float = PAGES_PER_VISIT

    def __init__(self, links: list[list[int]] | None = None) -> None:
        """Create a site whose pages have these links, or by default random ones."""
        rng = random.Random(1)
        slugs = ["-".join(words) for words in itertools.product(_WORDS.split(), repeat=3)]
        self.slugs = rng.sample(slugs, len(links) if links else PAGE_COUNT)
        self._numbers = {slug: number for number, slug in enumerate(self.slugs)}
        self._links = links or [[pick_page(rng) for _ in range(_LINK_COUNT)] for _ in self.slugs]
        self._scales = [min(rng.lognormvariate(0, 0.9), 30) for _ in self.slugs]
        self._markup, self._noise = _make_markup(rng), rng.randbytes(_POOL_BYTES)
        self._slowness = [rng.lognormvariate(0, PAGE_SIGMA) for _ in self.slugs]
        self._head = (
            "".join(
                f'<link rel="stylesheet" href="{THEME}{name}">' * name.endswith(".css")
                + f'<script src="{THEME}{name}"></script>' * name.endswith(".js")
                for name in THEME_BYTES
            )
            + f'</head><body><img src="{THEME}logo.jpg">'
        )

    def find_page(self, path: str) -> int | None:
        """Return the number of the page at a path, or None for any other path."""
        return self._numbers.get(path[1:-1])

    def sample_latency_s(self, page: int | None, rng: random.Random) -> float:
        """Return the origin's time to first byte for a page, or with None for a static file."""
        median_s = FILE_LATENCY_S if page is None else PAGE_LATENCY_S * self._slowness[page]
        return median_s * rng.lognormvariate(0, REQUEST_SIGMA)

    def list_images(self, page: int) -> dict[str, int]:
        """Return the size in bytes of each image on a page, by path."""
        images = [(page, "lead.jpg"), (page, "figure.jpg")]
        images += [(link, "thumbnail.jpg") for link in self._links[page][:_THUMBNAILS]]
        return {
            f"{UPLOADS}{self.slugs[owner]}/{name}": self._get_image_bytes(owner, name)
            for owner, name in images
        }

    def make_sitemaps(self) -> dict[str, bytes]:
        """Return robots.txt and the sitemaps by path. Their order does not reveal popularity."""
        slugs, files = sorted(self.slugs), {}
        for start in range(0, len(slugs), _SITEMAP_PAGES):
            urls = (f"https://{HOST}/{slug}/" for slug in slugs[start : start + _SITEMAP_PAGES])
            entries = "".join(f"<url><loc>{url}</loc></url>" for url in urls)
            files[f"/sitemap-{start}.xml"] = f"<urlset>{entries}</urlset>".encode()
        robots = "".join(f"Sitemap: https://{HOST}{path}\n" for path in files)
        return files | {"/robots.txt": robots.encode()}

    def make_text(self, size_bytes: int) -> bytes:
        """Return paragraphs of markup without links or subresources."""
        return self._markup[:size_bytes]

    def make_body(self, path: str, version: int = 0) -> bytes:
        """Return the body for a path. Only pages have versions.

        Raises:
            KeyError: The site has no such path.
        """
        directory, _, name = path.rpartition("/")
        if path.startswith(THEME):
            pool = self._markup if name.endswith((".css", ".js")) else self._noise
            return pool[: THEME_BYTES[name]]
        page = self._numbers[directory.rpartition("/")[2]]
        start = page * 7_919 % (_POOL_BYTES // 2)
        if name:
            return self._noise[start : start + self._get_image_bytes(page, name)]
        # An edit changes a word. A node takes a changing number for a counter, and keeps its TTL.
        word = str(version).translate(_DIGITS_TO_LETTERS)
        head = f"<!doctype html><html><head><title>{path} {word}</title>{self._head}"
        lead, *others = self.list_images(page)
        head += f'<img src="{lead}" fetchpriority="high">'
        head += "".join(f'<img src="{image}">' for image in others)
        head += "".join(f'<a href="/{self.slugs[link]}/">More</a>' for link in self._links[page])
        size = int(_PAGE_MEDIAN_BYTES * self._scales[page] ** 0.4)
        return head.encode() + self._markup[start : start + size]

    def plan_visits(self, count: int) -> Iterator[str]:
        """Yield the lines of a plan. load/load.h describes the format."""
        rng, list_images = random.Random(2), functools.cache(self.list_images)
        hovers = random.Random(5)
        kinds = {"css": "S", "js": "J", "woff2": "F", "jpg": "I"}
        theme = [
            f"{kinds[name.partition('.')[2]]} {size} {THEME}{name}\n"
            for name, size in THEME_BYTES.items()
        ]
        for _ in range(count):
            is_returning, client = rng.random() < RETURNING_SHARE, rng.randrange(CLIENT_COUNT)
            is_logged_in = client < CLIENT_COUNT * LOGGED_IN_SHARE
            flags = "r" * is_returning + "l" * is_logged_in
            flags += "c" * (rng.random() < CHROMIUM_SHARE) + "3" * (rng.random() < HTTP3_SHARE)
            yield f"V {client} {flags}\n"
            loaded: set[str] = set()
            for step, page in enumerate(self._walk(rng)):
                is_tracked = step == 0 and rng.random() < TRACKED_SHARE
                yield f"P {page} /{self.slugs[page]}/{'?utm_source=mail' if is_tracked else ''}\n"
                if step == 0 and not is_returning:
                    yield from theme
                images = list_images(page)
                yield from (
                    f"I {size} {url}\n" for url, size in images.items() if url not in loaded
                )
                loaded.update(images)
                think_s = min(THINK_S_MAX, rng.weibullvariate(THINK_SCALE_S, THINK_SHAPE))
                hovered = self._pick_link(page, hovers)
                yield f"T {round(1_000 * think_s)} /{self.slugs[hovered]}/\n"

    def _walk(self, rng: random.Random) -> Iterator[int]:
        """Yield the pages of one visit."""
        page = pick_page(rng)
        yield page
        while rng.random() >= 1 / self.pages_per_visit:
            page = self._pick_link(page, rng)
            yield page

    def _pick_link(self, page: int, rng: random.Random) -> int:
        """Return a linked page. The first link is twice as likely as the second, and so on."""
        links = self._links[page] or [page]
        return rng.choices(links, [1 / rank for rank in range(1, len(links) + 1)])[0]

    def _get_image_bytes(self, page: int, name: str) -> int:
        return int(_IMAGE_MEDIAN_BYTES[name] * self._scales[page])
