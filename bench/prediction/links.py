"""Measures what a page's own links add to the prediction of the next page.

Access logs have no pages, so this benchmark crawls a real WordPress blog and generates its
visitors. They follow other rules than the visitors that GPT-2 was pretrained on, but they are not
real either.
"""

from __future__ import annotations

import argparse
import json
import time
from collections import Counter
from itertools import accumulate, pairwise
from pydoc_data.topics import topics
from random import Random
from typing import TYPE_CHECKING, Final

import numpy as np

from bench.browser.sessions import PageView
from bench.prediction.next_page import rank_pages
from bench.results import write_section
from neuro.learning.sessions.object_reader import is_page
from neuro.parsing.html_references import find_references, parse_markup
from tests.applications.harness import open_site
from tests.applications.wordpress_site import install

if TYPE_CHECKING:
    from tests.applications.harness import Site

POST_COUNT: Final = 150
SESSION_COUNT: Final = 6_000
STAYING: Final = 0.5
NEW_VIEWS_MAX: Final = 3
"""An article counts as new during its first views."""
_POSTS: Final = """<?php
require 'wp-load.php';
require 'wp-admin/includes/taxonomy.php';
remove_all_actions('save_post');
foreach (json_decode(file_get_contents('posts.json'), true) as $post) {
    $post['post_category'] = [wp_create_category($post['category'])];
    wp_insert_post($post + ['post_status' => 'publish', 'post_author' => 1]);
}
echo 'inserted';
"""


def create_blog(site: Site) -> list[str]:
    """Publish posts that cite earlier ones, and pages for the menu. Returns the posts' paths."""
    random, words = Random(1), sorted({w for w in " ".join(topics.values()).split() if w.isalpha()})
    names = list(
        dict.fromkeys("-".join(random.sample(words, 3)).lower() for _ in range(POST_COUNT))
    )
    entries = []
    for number, name in enumerate(["about", "contact", "projects", "talks", "privacy", *names], -5):
        cited = random.sample(names[: max(0, number)], min(max(0, number), random.randint(1, 10)))
        entries.append(
            {
                "post_type": "page" if number < 0 else "post",
                "post_name": name,
                "post_title": name,
                "post_content": " ".join(f'<a href="/{each}/">{each}</a>' for each in cited),
                "post_date": time.strftime("%F %T", time.gmtime(1.6e9 + 86_400 * number)),
                "category": random.choice(("News", "Guides", "Reviews", "Notes", "Travel")),
                "tags_input": random.sample(words[:30], 2),
            }
        )
    site.write("www/posts.json", json.dumps(entries))
    site.write("www/posts.php", _POSTS)
    install(site)
    assert site.fetch("/posts.php", "POST").text == "inserted"
    return [f"/{name}/" for name in names]


def crawl(site: Site) -> dict[str, list[str]]:
    """Return the links of each page, as the node's parser finds them."""
    links: dict[str, list[str]] = {}
    waiting = ["/"]
    while waiting:
        if (path := waiting.pop()) not in links:
            markup = parse_markup(site.fetch(path).text.encode())
            urls = find_references(site.url + path, [], markup).links
            links[path] = [each for url in urls if (each := url.removeprefix(site.url)) != path]
            waiting += filter(_is_followed, links[path])
    return links


def generate_views(links: dict[str, list[str]], posts: list[str]) -> list[PageView]:
    """Return visits that start at the latest posts, which are published one after another.

    A visitor prefers links to posts, links near the top, and some targets for no visible reason.
    """
    random, views = Random(2), list[PageView]()
    appeal = {path: random.lognormvariate(0, 1) * (3 if path in posts else 1) for path in links}
    choices = {}
    for path, targets in links.items():
        followed = list(filter(_is_followed, targets))
        weights = (
            appeal[target] * random.lognormvariate(0, 0.5) * 0.97**place
            for place, target in enumerate(followed)
        )
        choices[path] = followed, list(accumulate(weights))
    for session in range(SESSION_COUNT):
        newest = session * len(posts) // SESSION_COUNT
        path = (
            "/" if random.random() < 0.15 else posts[max(0, newest - int(random.expovariate(0.2)))]
        )
        for step in range(30):
            views.append(PageView(session, str(session), 600.0 * session + 20 * step, path))
            if random.random() > STAYING:
                break
            path = random.choices(choices[path][0], cum_weights=choices[path][1])[0]
    return views


def measure(links: dict[str, list[str]], views: list[PageView]) -> list[str]:
    """Return a table of the clicks that the rules name, with and without the links."""
    counts = Counter[str]()
    is_new: np.ndarray = np.zeros(len(views), bool)
    for index, view in enumerate(views):
        counts[view.url] += 1
        is_new[index] = counts[view.url] <= NEW_VIEWS_MAX
    is_click = np.array([a.session == b.session for a, b in pairwise(views)] + [False])
    keyed = {_to_key(path): [*map(_to_key, targets)] for path, targets in links.items()}
    lines = ["| Candidates | Ranked by | All clicks | Clicks from new pages | Pages per view |"]
    lines.append("|---|---|---:|---:|---:|")
    for title, known in (("Counts", {}), ("Counts and links", keyed)):
        for name, ranking in zip(("GPT-2", "Hand rule"), rank_pages(views, known), strict=True):
            is_listed = ranking.is_listed
            is_named = (ranking.is_clicked & is_listed).any(1)
            shares = [f"{is_named[part].mean():.1%}" for part in (is_click, is_click & is_new)]
            lines.append(
                f"| {title} | {name} | {' | '.join(shares)} | {is_listed.sum(1).mean():.2f} |"
            )
    summary = (
        f"Measured on {time.strftime('%F')}: {len(links)} pages with a median of "
        f"{np.median([len(each) for each in links.values()]):.0f} links, "
        f"and {is_click.sum():,} clicks, "
        f"of which {(is_click & is_new).sum()} were from a page's first {NEW_VIEWS_MAX} views."
    )
    return [*lines, "", summary]


def _is_followed(path: str) -> bool:
    return is_page(path.encode()) and not any(
        part in path for part in ("?", ".php", "/feed", "/wp-admin")
    )


def _to_key(path: str) -> bytes:
    return b"http://site" + path.encode()


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(prog="bench.prediction.links", description=__doc__)
    parser.add_argument("--write", action="store_true", help="update docs/benchmarks/next-page.md")
    options = parser.parse_args()
    with open_site("wordpress") as site:
        posts = create_blog(site)
        links = crawl(site)
    print(text := "\n".join(measure(links, generate_views(links, posts))))
    if options.write:
        write_section("next-page.md", "links", text)


if __name__ == "__main__":
    main()
