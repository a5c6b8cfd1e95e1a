"""Tests of the `recipe` and `public_paths` keys of a site."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from neuro.config import load_config
from neuro.config.sites.recipes import RECIPES, render_recipe_use
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.server.edge_settings import make_edge_settings
from tests.support.site_toml import evaluate_rules, read_site

SITE = '[[site]]\nhosts = ["a.test"]\norigins = ["http://127.0.0.1:1"]\n'


@pytest.mark.parametrize("name", RECIPES)
def test_recipe_has_the_rules_and_the_hash_of_its_text(tmp_path: Path, name: str) -> None:
    (tmp_path / "s3.credentials").write_text("aws_access_key_id = a\naws_secret_access_key = b\n")

    def load(rules: str) -> object:
        (tmp_path / "neurocache.toml").write_text(SITE + rules)
        config = load_config({"--data": str(tmp_path)}, {}, directory=tmp_path).config
        (site,), (settings,) = config.sites, make_edge_settings(config, "").sites
        return replace(site, recipe=None), digest_rules(settings, site)

    assert load(render_recipe_use(name)) == load(RECIPES[name].rules)


def test_own_settings_take_precedence_and_cookie_lists_are_combined() -> None:
    site = read_site("""
        recipe = "django"
        predictive_delivery = false
        compression.encodings = []
        key.cookies = ["theme"]
        ttl = [{ ttl = "7s" }]
    """)
    assert not site.predictive_delivery and not site.compression.encodings
    assert site.key.cookies == ("django_language", "theme")
    assert [rule.ttl_ms for rule in site.ttl] == [7_000, *[300_000] * 3, 0]
    site = read_site('recipe = "mastodon"\nrequest_headers = [{ remove = ["X-Real-IP"] }]')
    assert site.request_headers[-1].remove == ("X-Real-IP",)


@pytest.mark.parametrize("path", [b"/account", b"/assets/user.php", b"/lib/../account"])
def test_own_rules_do_not_cache_pages_of_logged_in_users(path: bytes) -> None:
    rules = 'recipe = "php"\npublic_paths = ["/lib/*"]\nbypass = []\n'
    rules += 'ttl = [{ ttl = "1h", mode = "force" }]'
    assert evaluate_rules(rules, path, b"session=1").bypasses_cache
    assert not evaluate_rules(rules, b"/lib/a.css", b"session=1").bypasses_cache


def test_condition_on_a_parameter_that_the_recipe_ignores_is_rejected() -> None:
    with pytest.raises(ValueError, match=r"ttl\[1\].query: together with the recipe"):
        read_site('recipe = "php"\nttl = [{ ttl = "1h", query = ["gclid"] }]')


def test_rules_are_located_in_the_site_or_in_the_recipe(tmp_path: Path) -> None:
    rules = 'recipe = "php"\npublic_paths = ["/lib/*"]\n[[site.ttl]]\nttl = "7s"\n'
    (file := tmp_path / "neurocache.toml").write_text(SITE + rules)
    loaded = load_config({"--data": str(tmp_path)}, {}, directory=tmp_path)
    (site,), locate = loaded.config.sites, loaded.make_rule_locator().locate
    inherited = f"recipe php:{RECIPES['php'].text.splitlines().index('[[site.ttl]]') + 1}"
    assert [locate(site, "ttl", at).location for at in (0, 1)] == ["neurocache.toml:6", inherited]
    assert locate(site, "request_headers", 0) == ("public_paths", "neurocache.toml:5")
    rows = list(loaded.describe_site_settings())
    assert ("site.a.test.ttl[1].ttl", "7s", str(file)) in rows
    assert ("site.a.test.ttl[php:1].ttl", "5m", inherited) in rows
