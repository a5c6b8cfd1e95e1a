"""WordPress, and the caches in front of it. All of them serve `https://localhost`."""

from __future__ import annotations

import json
import random
import re
from http import HTTPStatus
from itertools import pairwise
from pydoc_data.topics import topics
from typing import TYPE_CHECKING, Final

from bench.browser.sessions import Session, path_of
from neuro.config.sites.recipes import RECIPES
from neuro.util.units import Address
from tests.applications.harness import ENCODINGS
from tests.applications.wordpress_site import install
from tests.support.node_process import request, served
from tests.support.ports import reserve_ports

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from contextlib import AbstractContextManager

    from tests.applications.harness import Site
    from tests.support.node_process import ServedNode

PROXY: Final = "127.0.0.2"
"""Source address of the replayed sessions, which the nodes trust to name the client."""
OTHER_LINKS: Final = 30
HOVER_RULES: Final = {"prefetch": [{"where": {"href_matches": "/*"}, "eagerness": "moderate"}]}
_POSTS: Final = """<?php
require 'wp-load.php';
remove_all_actions('save_post');
foreach (json_decode(file_get_contents('posts.json'), true) as $post)
    wp_insert_post($post + ['post_status' => 'publish', 'post_author' => 1]);
echo 'inserted';
"""
_NGINX: Final = """
proxy_cache_path cache keys_zone=pages:8m inactive=1d use_temp_path=off;
server {{
    listen 127.0.0.1:{tls} ssl http2; listen 127.0.0.1:{plain}; ssl_protocols TLSv1.3;
    ssl_certificate certificate.pem; ssl_certificate_key key.pem;
    location / {{
        proxy_pass http://127.0.0.1:{origin}; proxy_cache pages; proxy_cache_valid 1d;
        proxy_set_header Host localhost; proxy_set_header X-Forwarded-Proto https;
        proxy_cache_use_stale updating; proxy_cache_background_update on;
        add_header Speculation-Rules '"/rules"';
    }}
    location = /rules {{
        default_type application/speculationrules+json; expires 1d; return 200 '{rules}';
    }}
}}
"""


def start_wordpress(site: Site, sessions: Sequence[Session], *, has_links: bool) -> None:
    """Install WordPress with one post per page: 300 to 900 words of Python's reference manual.

    Args:
        has_links: Whether a post links to the pages that follow it in a session. Those are hidden
            among random others, because the links would otherwise reveal the clicks to the node.
    """
    clicks = sorted({click for session in sessions for click in pairwise(session)})
    words = re.findall(r"[A-Za-z]+[.,]?", " ".join(topics.values()))
    posts = []
    pages = sorted({page for session in sessions for page in session})
    for page in pages:
        draw = random.Random(page)
        clicked = [to for source, to in clicks if source == page]
        targets = list(dict.fromkeys([*clicked, *random.Random(-page).sample(pages, OTHER_LINKS)]))
        random.Random(-page).shuffle(targets)
        links = "".join(f'<a href="{path_of(to)}"></a>' for to in targets) * has_links
        start = draw.randrange(len(words) - 900)
        starts = range(start, start + draw.randint(300, 900), 60)
        posts.append(
            {
                "post_name": path_of(page).strip("/"),
                "post_title": " ".join(words[start : start + 6]),
                "post_content": "\n\n".join(" ".join(words[at : at + 60]) for at in starts) + links,
            }
        )
    site.write("www/posts.json", json.dumps(posts))
    site.write("www/posts.php", _POSTS)
    install(site)
    config = site.www / "wp-config.php"
    config.write_text(config.read_text().replace(site.url, "https://localhost"))
    assert request(Address("127.0.0.1", site.port), "POST", "/posts.php")[2] == b"inserted"


def start_nginx(site: Site) -> tuple[Address, Address]:
    """Start the baseline, and return its addresses with and without TLS."""
    site.run(
        *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
        *("-nodes", "-keyout", "key.pem", "-out", "certificate.pem", "-subj", "/CN=localhost"),
    )
    tls, plain = reserve_ports(2)
    rules = json.dumps(HOVER_RULES)
    site.start_nginx(_NGINX.format(tls=tls, plain=plain, origin=site.port, rules=rules), tls)
    return Address("127.0.0.1", tls), Address("127.0.0.1", plain)


def run_node(
    site: Site, name: str, program: Sequence[str], *, is_predictive: bool
) -> AbstractContextManager[ServedNode]:
    """Run a node with the WordPress recipe. As in nginx, no page expires during the run."""
    rules = RECIPES["wordpress"].rules.replace('"10m"', '"1d"')
    if not is_predictive:
        rules = rules.replace("predictive_delivery = true", "")
    head = f'[[site]]\nhosts = ["localhost"]\norigins = ["http://127.0.0.1:{site.port}"]\n'
    file = site.write(f"{name}/neurocache.toml", f"{head}pass_host = true\n{rules}")
    return served(
        file.parent,
        *("--no-cluster", "--config", str(file), "--trusted-proxies", PROXY, "--threads", "1"),
        *("--access-log", "--set", "log.access_format=json", "--set", "prediction.training=false"),
        memory="256MiB",
        program=program,
    )


def replay(caches: Sequence[Address], sessions: Iterable[Session], agent: str) -> None:
    """Request the pages of each session from each cache, as one client per session."""
    headers = {"Host": "localhost", "User-Agent": agent, "X-Forwarded-Proto": "https"}
    headers |= {"Accept": "text/html,*/*;q=0.8", "Accept-Encoding": ENCODINGS[0]}
    for number, session in enumerate(sessions):
        headers["X-Forwarded-For"] = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        for page in session:
            for cache in caches:
                status, *_ = request(cache, "GET", path_of(page), headers=headers, client=PROXY)
                assert status == HTTPStatus.OK, (cache, page, status)
