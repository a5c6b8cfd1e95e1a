"""What a node must agree on with a node of 0.8 in its cluster, and what it must not.

The expected values come from 0.8. `make soak NAME=upgrade` tests against its real program.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from neuro.config import load_config
from neuro.config.sites.schema import SiteConfig
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.edge.sites.site_identity import SiteIdentity, digest_for_peers
from neuro.edge.sites.stale_rules import StaleRules
from neuro.engine.checked_pages import PAGE_RECORD, encode_page
from neuro.engine.settings import SiteSettings
from neuro.server.edge_settings import make_edge_settings

SITE = '[[site]]\nhosts = ["site.test"]\norigins = ["http://127.0.0.1:9"]\n'
IS_SWEPT = 8


def load_site(directory: Path, settings: str) -> tuple[SiteSettings, SiteConfig]:
    (directory / "neurocache.toml").write_text(SITE + settings)
    (site,) = make_edge_settings(load_config({}, {}, directory=directory).config, "node").sites
    assert site.rules is not None
    return site, site.rules


@pytest.mark.parametrize("recipe", ["django", "ghost", "mediawiki", "nextjs", "php", "wordpress"])
def test_lists_of_checked_pages_have_the_digest_of_0_8(tmp_path: Path, recipe: str) -> None:
    """A node of 0.8 that rejects the watcher's lists keeps its last one, with the old cutoffs."""
    _, config = load_site(tmp_path, f'recipe = "{recipe}"')
    assert StaleRules(config.stale, 0).digest == 769_213_438


def test_listed_page_forbids_0_8_to_serve_an_outdated_copy_to_crawlers() -> None:
    record = encode_page(bytes(8), cutoff_ms=1, variant=None, is_ttl_final=None, is_stable=True)
    assert PAGE_RECORD.unpack(record)[-1] & IS_SWEPT


@pytest.mark.parametrize(
    ("settings", "is_shared"),
    [
        ("", True),
        ('[site.key]\nignored_cookies = ["theme"]', True),
        ('[[site.ttl]]\nttl = "1h"', False),
        ('recipe = "wordpress"', False),
    ],
)
def test_only_a_site_without_ttl_rules_shares_its_copies_with_0_8(
    tmp_path: Path, settings: str, is_shared: bool
) -> None:
    site, config = load_site(tmp_path, settings)
    rules_digest = digest_rules(site, config)
    digest_of_0_8 = rules_digest + SiteIdentity.of(config).digest
    assert (digest_for_peers(config, rules_digest) == digest_of_0_8) is is_shared
