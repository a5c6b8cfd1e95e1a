"""A short seeded run of the differential test, and checks that it leaves nothing out."""

from __future__ import annotations

import itertools
import random
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from neuro.config.option_declaration import keys_of, subtables_of
from neuro.config.sites.schema import SiteConfig
from tests.applications.differential import sites
from tests.applications.differential.origins import ORIGINS
from tests.applications.differential.permitted import PERMITTED
from tests.applications.differential.runner import Options, run
from tests.support.repository import ROOT


@pytest.mark.slow
@pytest.mark.needs("nginx")
@pytest.mark.parametrize(("seed", "node_count"), [(1, 1), (2, 3)])
def test_nodes_cause_only_permitted_differences(seed: int, node_count: int, tmp_path: Path) -> None:
    result = run(Options(seed, node_count), tmp_path)
    assert not result.failures, result.describe_failures()
    exercised = {"hit", "fwd=stale", "checks", *(rule.__name__ for rule in PERMITTED)}
    assert exercised <= result.counts.keys()
    assert ("peer" in result.counts) == (node_count > 1)


def name_setting(table_type: type[Any], key: str) -> str:
    """Name a key after the class that first declares it, so that inherited keys count once."""
    attribute = keys_of(table_type)[key].attribute
    owners = [base for base in table_type.__mro__ if hasattr(base, attribute)]
    return f"{owners[-1].__name__}.{key}"


def list_declared(table_type: type[Any]) -> Iterator[str]:
    yield from (name_setting(table_type, key) for key in keys_of(table_type))
    for name, (child, _) in subtables_of(table_type).items():
        yield name
        yield from list_declared(child)


def list_used(table_type: type[Any], table: sites.Table) -> Iterator[str]:
    for key, value in table.items():
        if key in keys_of(table_type):
            yield name_setting(table_type, key)
            continue
        yield key
        for item in value if isinstance(value, list) else [value]:
            yield from list_used(subtables_of(table_type)[key][0], item)


def test_every_site_setting_is_in_a_feature_or_recipe() -> None:
    tables = (
        sites.build_table([name], parts)
        for parts in (sites.PARTS, sites.WRITTEN_PARTS)
        for name in parts
    )
    used = {setting for table in tables for setting in list_used(SiteConfig, table)}
    missing = sorted(set(list_declared(SiteConfig)) - used)
    assert not missing, f"add these settings to features.toml: {missing}"


@pytest.mark.slow
def test_sites_contain_every_valid_pair(tmp_path: Path) -> None:
    sites.write_files(tmp_path)
    combinations = [set(names) for names in sites.choose_combinations(random.Random(1), tmp_path)]
    for name in sites.PARTS:
        assert not sites.find_conflicts([name], tmp_path)
    for pair in itertools.combinations([*ORIGINS, *sites.PARTS], 2):
        is_covered = any(names.issuperset(pair) for names in combinations)
        assert is_covered or sites.find_conflicts(pair, tmp_path), pair


def test_reference_page_has_a_section_for_each_permitted_difference() -> None:
    page = (ROOT / "docs/reference/what-neurocache-changes.md").read_text()
    titles = [rule.__name__.replace("_", " ").capitalize() for rule in PERMITTED]
    assert re.findall(r"^### (.*)", page, re.MULTILINE) == titles
