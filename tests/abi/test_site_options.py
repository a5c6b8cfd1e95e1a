"""A site's settings reach `SiteOptions` by their names."""

from __future__ import annotations

import dataclasses
import re
from typing import NamedTuple

import pytest

from generators.site_settings import find_mismatches
from neuro.abi.records import CacheOptions, PeerScope, Profile
from neuro.config.option_declaration import option
from neuro.config.sections.cache import CacheConfig
from neuro.config.sites.schema import SiteCacheConfig, SiteConfig
from neuro.config.value_types import INTEGER
from neuro.edge.sites.cache_rules_hash import _INHERITED
from neuro.engine import site_options
from neuro.engine.site_options import read_site_options
from neuro.util.invariants import InvariantError

NODE = CacheConfig(object_bytes_max=1_000, default_ttl_ms=60_000, negative_ttl_ms=5_000)


def test_a_site_overrides_what_it_inherits_from_the_node() -> None:
    cache = SiteCacheConfig(default_ttl_ms=0, profile="permissive")
    options = read_site_options(SiteConfig(cache=cache, peer_scope="cluster"), NODE)
    assert (options.cache.default_ttl_s, options.cache.negative_ttl_s) == (0, 5)
    assert options.cache.profile is Profile.PERMISSIVE
    assert options.peer_scope is PeerScope.CLUSTER


class Optional(NamedTuple):
    recipe: str | None


class Required(NamedTuple):
    recipe: str


class Unknown(NamedTuple):
    ttl_max_s: int


def test_an_optional_field_may_be_unset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(site_options, "SiteOptions", Optional)
    assert list(read_site_options(SiteConfig(), NODE)) == [None]


@pytest.mark.parametrize(
    ("record", "message"),
    [(Required, "`recipe` .* must be optional"), (Unknown, "has no setting `ttl_max_ms`")],
)
def test_a_field_that_does_not_match_its_setting_is_named(
    record: type, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(site_options, "SiteOptions", record)
    with pytest.raises(InvariantError, match=message):
        read_site_options(SiteConfig(), NODE)


def test_every_inherited_setting_is_hashed_or_has_no_effect_on_stored_responses() -> None:
    # These only decide whether and how a node stores a response, or when it uses its own copy.
    local = {
        "object_bytes_max",
        "slice_bytes",
        "stale_when_disconnected_s",
        "request_directives",
        "variants_max",
    }
    of_node = {re.sub("_ms$", "_s", each.name) for each in dataclasses.fields(CacheConfig)}
    assert of_node.intersection(CacheOptions._fields) - local == _INHERITED.keys()


def test_defaults_that_the_rules_digest_omits_are_unchanged() -> None:
    # Two releases with different defaults would have the same digest, and share objects.
    defaults = read_site_options(SiteConfig(), CacheConfig(object_bytes_max=1_000)).cache
    assert {name: getattr(defaults, name) for name in _INHERITED} == {
        "profile": "strict",
        "default_ttl_s": 0,
        "negative_ttl_s": 0,
        "heuristic_percent": 10,
        "check_content_type": False,
    }


def test_every_value_of_a_setting_fits_its_field() -> None:
    assert list(find_mismatches()) == []


@pytest.mark.parametrize(("kind", "maximum"), [(int, None), (int, 2**32), (float, 9), (str, None)])
def test_a_setting_that_can_exceed_its_field_is_named(kind: type, maximum: int | None) -> None:
    declared = option(INTEGER, "", default=1, maximum=maximum, is_public=True)
    table = dataclasses.make_dataclass(
        "Table",
        [("variants_max", kind, declared)],
        bases=(SiteCacheConfig,),
        frozen=True,
        kw_only=True,
    )
    assert next(find_mismatches(SiteConfig(cache=table()))).startswith("`variants_max` can be ")
