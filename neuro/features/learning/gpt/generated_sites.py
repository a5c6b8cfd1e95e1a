"""Random websites and visitors, so that GPT-2 is pretrained without third-party data.

Each site draws its own structure, URL style and visitor behavior from wide ranges. The model must
therefore infer from its inputs what kind of site it is on.
"""

from __future__ import annotations

from itertools import accumulate
from math import exp, log
from random import Random
from string import ascii_lowercase
from typing import Final, NamedTuple

from neuro.features.learning.gpt.examples import View

LINK_KINDS: Final = ("children", "parent", "siblings", "next", "menu", "related")
_BEHAVIOR_RANGES: Final = ((0.5, 5), (0.05, 0.6), (0.03, 2), (0.02, 1), (0.05, 1), (0.1, 1.5))
"""For each kind of link in `LINK_KINDS`, the range from which a generated site draws how strongly
its visitors prefer such links.
"""
_SESSION_VIEWS_MAX: Final = 100
_SESSION_GAP_S: Final = 10.0


class GeneratedSite(NamedTuple):
    """The synthetic traffic of one random website: its page views in time order, and the links of
    each page. `links` is empty for a site whose HTML a node could not parse.
    """

    views: list[View]
    links: dict[bytes, list[bytes]]


class _Link(NamedTuple):
    target: int
    kind: int
    weight: float


def generate_site(seed: int) -> GeneratedSite:
    """Generate a random website and its page views, as pretraining data. Some sites consist of
    several unrelated sections.
    """
    random = Random(seed)
    section_count = random.choice((1, 1, 1, 1, 1, 1, 3, 12))
    view_count = _draw_between(random, 600, 20_000) / section_count**0.5
    has_links = random.random() < 0.5
    behavior_seed = random.getrandbits(32)
    views: list[View] = []
    links: dict[bytes, list[bytes]] = {}
    for _ in range(section_count):
        directory = "/" + _draw_word(random)
        prefix = "http://site" + directory if section_count > 1 else "http://site"
        section = _Section(random, prefix)
        visitors = _Visitors(random, Random(behavior_seed), section)
        total_count = len(views) + view_count
        started_s = 0.0
        while len(views) < total_count:
            client = len(views) + 1
            started_s += _SESSION_GAP_S
            for step, page in enumerate(visitors.visit()):
                views.append(View(started_s + 30 * step, client, section.urls[page]))
        if has_links:
            links.update(section.draw_visible_links())
    return GeneratedSite(sorted(views), links)


def _draw_between(random: Random, low: float, high: float) -> float:
    """Draw from a log-uniform distribution."""
    return exp(random.uniform(log(low), log(high)))


def _draw_word(random: Random) -> str:
    return "".join(random.choices(ascii_lowercase, k=random.randint(3, 9)))


class _Section:
    """A random tree of pages that forms a generated website, or a part of one. The URLs reflect the
    tree fully, partly or not at all, as on real sites.
    """

    def __init__(self, random: Random, prefix: str) -> None:
        self._random = random
        self._parents = [0]
        self.children: list[list[int]] = [[]]
        stems = self._grow_tree()
        self.urls = [(prefix + path).encode() for path in self._draw_paths(stems)]
        self.pages = range(len(self.urls))
        spread = random.uniform(0.6, 1.6)
        self._appeal = [random.lognormvariate(0, spread) / (page + 3) ** 0.5 for page in self.pages]
        self._cumulative = list(accumulate(self._appeal))
        self._menu = [0, *self.draw_pages(int(_draw_between(random, 2, 30)))]
        self._related_max = int(_draw_between(random, 2, 30))
        self._layout = random.sample(range(len(LINK_KINDS)), len(LINK_KINDS))
        self._position_bias = random.uniform(0, 0.8)
        self._links: dict[int, list[_Link]] = {}

    def draw_pages(self, count: int) -> list[int]:
        """Pick `count` random pages of the generated site, the more popular ones more often."""
        return self._random.choices(self.pages, cum_weights=self._cumulative, k=count)

    def draw_links_once(self, page: int) -> list[_Link]:
        """Return the links of a generated page, in document order. They are chosen at random at the
        first call for the page, and stay the same afterward.
        """
        if page not in self._links:
            self._links[page] = self._draw_links(page)
        return self._links[page]

    def draw_visible_links(self) -> dict[bytes, list[bytes]]:
        """Return the links that a parser would find in the HTML of each generated page.

        Some kinds of link are left out at random, as if scripts added them in the browser.
        """
        visible_kinds = {kind for kind in self._layout if self._random.random() < 0.9}
        visible_links = {}
        for page in self.pages:
            links = self.draw_links_once(page)
            targets = dict.fromkeys(link.target for link in links if link.kind in visible_kinds)
            visible_links[self.urls[page]] = [self.urls[each] for each in targets if each != page]
        return visible_links

    def _draw_links(self, page: int) -> list[_Link]:
        """Choose the links of a generated page at random, each with a weight for how often it is
        clicked. Among links of one kind, such as the menu, earlier ones get more clicks.
        """
        random = self._random
        parent = self._parents[page]
        siblings = self.children[parent]
        targets_by_kind = {
            "children": self.children[page],
            "parent": [parent],
            "siblings": siblings,
            "next": [page + 1] if page + 1 in siblings else [],
            "menu": self._menu,
            "related": self.draw_pages(random.randint(1, self._related_max)),
        }
        links = []
        for kind in self._layout:
            targets = targets_by_kind[LINK_KINDS[kind]]
            weights = [
                self._appeal[target] * random.lognormvariate(0, 0.7) / place**self._position_bias
                for place, target in enumerate(targets, 1)
            ]
            unit = random.lognormvariate(0, 0.8) / (sum(weights) or 1)
            for target, weight in zip(targets, weights, strict=True):
                links.append(_Link(target, kind, unit * weight))
        return links

    def _grow_tree(self) -> list[str]:
        """Generate the site's random tree of pages, and return the URL path of each page, without
        an ending such as `.html`.
        """
        random = self._random
        stems = [""]
        count = _draw_between(random, 40, 2_000)
        disorder = random.random() ** 2
        while len(stems) < count:
            parent = int(len(stems) * random.random() ** 2)
            base = stems[parent] if random.random() > disorder else "/" + _draw_word(random)
            series = _draw_word(random) if random.random() < 0.35 else ""
            for number in range(1, int(_draw_between(random, 2, 20)) + 1):
                name = f"{series}-{number}" if series else _draw_word(random)
                self.children[parent].append(len(stems))
                stems.append(f"{base}/{name}")
                self._parents.append(parent)
                self.children.append([])
        return stems

    def _draw_paths(self, stems: list[str]) -> list[str]:
        """Choose a random URL style for the generated site, such as nested directories or numbered
        items, and return the path of each page in that style.
        """
        random = self._random
        index, suffix = random.choice(
            (("/", "/"), ("/", ".html"), ("/index.html", ".html"), ("", ""))
        )
        style = random.random()
        if style < 0.2:  # Flat URLs that say nothing about the tree.
            return [f"/{_draw_word(random)}{_draw_word(random)}{suffix}" for _ in stems]
        if style < 0.3:
            return [f"/item-{number}{suffix}" for number in random.sample(range(9_999), len(stems))]
        paths = []
        for stem, children in zip(stems, self.children, strict=True):
            path = stem + (index if children else suffix)
            paths.append(path or "/")
        return paths


class _Visitors:
    """Simulates the visitors of a generated website. The site has typical odds of leaving, going
    back and so on, and each visitor deviates from them at random.
    """

    def __init__(self, random: Random, behavior: Random, section: _Section) -> None:
        self._random = random
        self._section = section
        self._kinds = [_draw_between(behavior, *bounds) for bounds in _BEHAVIOR_RANGES]
        self._leaving = _draw_between(behavior, 0.02, 6)  # These five are odds.
        self._bouncing = _draw_between(behavior, 1, 12)
        self._going_back = _draw_between(behavior, 0.05, 1.5)
        self._repeating = _draw_between(behavior, 0.03, 1.5)
        self._searching = _draw_between(behavior, 0.005, 0.3)
        self._home_share = behavior.uniform(0, 0.6)
        self._drift = _draw_between(behavior, 0.001, 0.05)
        spread = behavior.uniform(0.4, 1.6)
        self._exits = [
            random.lognormvariate(0, spread) * (0.6 if children else 1.3)
            for children in section.children
        ]
        self._entries = section.draw_pages(6)

    def visit(self) -> list[int]:
        """Simulate one visit, and return the numbers of the pages that it requests from the server.

        Pages that the browser shows from its own cache after going back are left out.
        """
        random = self._random
        kinds = [weight * random.lognormvariate(0, 0.9) for weight in self._kinds]
        leaving, going_back, repeating, searching = (
            odds * random.lognormvariate(0, 0.9)
            for odds in (self._leaving, self._going_back, self._repeating, self._searching)
        )
        shows_back = self._happens(repeating)  # Otherwise the browser's cache hides it.
        page = self._choose_entry()
        pages: list[int] = []
        stack: list[int] = []
        while len(pages) < _SESSION_VIEWS_MAX:
            pages.append(page)
            stack.append(page)
            exit_odds = leaving * self._exits[page]
            if len(pages) == 1:
                exit_odds *= self._bouncing
            if self._happens(exit_odds):
                break
            while len(stack) > 1 and self._happens(going_back * self._exits[stack[-1]]):
                stack.pop()
            if stack[-1] != page and shows_back:
                page = stack.pop()
                continue
            if self._happens(searching):
                page = random.choice(self._section.pages)
                continue
            shown_links = self._section.draw_links_once(stack[-1])
            links = [link for link in shown_links if link.target != page]
            seen = set(pages)
            weights = [
                link.weight * kinds[link.kind] * (repeating if link.target in seen else 1)
                for link in links
            ]
            page = random.choices(links, weights)[0].target
        return pages

    def _happens(self, odds: float) -> bool:
        return self._random.random() * (1 + odds) > 1

    def _choose_entry(self) -> int:
        random = self._random
        if random.random() < self._drift:
            self._entries[random.randrange(len(self._entries))] = random.choice(self._section.pages)
        if random.random() < self._home_share:
            return 0
        return random.choice([*self._section.draw_pages(1), random.choice(self._entries)])
