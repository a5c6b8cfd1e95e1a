"""Whatever the previous release offered its users still exists, or the changelog says otherwise."""

from __future__ import annotations

import json
import re

import pytest

from neuro.telemetry.schemas import SCHEMA_VERSION
from tests.distribution.public_interface import SNAPSHOT, Interface, describe, list_removed
from tests.support.repository import ROOT

PREVIOUS: Interface = json.loads(SNAPSHOT.read_text())
CHANGELOG = (ROOT / "CHANGELOG.md").read_text()


@pytest.fixture(scope="module")
def current() -> Interface:
    return describe()


def list_unexplained(kind: str, old: Interface, new: Interface, changelog: str) -> list[str]:
    """Return the removed names that the changelog's sections since `old` do not mention."""
    recent, _ = re.split(rf"^## {re.escape(old['version'])}\b", changelog, flags=re.MULTILINE)
    removed = list_removed(old["names"][kind], new["names"][kind])
    return [name for name in removed if f"`{name}`" not in " ".join(recent.split())]


@pytest.mark.parametrize("kind", PREVIOUS["names"])
def test_changelog_names_each_removal(kind: str, current: Interface) -> None:
    assert PREVIOUS["names"][kind]
    unexplained = list_unexplained(kind, PREVIOUS, current, CHANGELOG)
    assert not unexplained, "keep these, or name them in CHANGELOG.md, with what replaces them"


def test_schema_version_increases_if_a_field_is_removed(current: Interface) -> None:
    removed = [*list_removed(PREVIOUS["names"]["schemas"], current["names"]["schemas"])]
    assert not removed or PREVIOUS["schema_version"] < SCHEMA_VERSION, removed


def test_reference_states_the_schema_version() -> None:
    page = (ROOT / "docs/reference/admin-api.md").read_text()
    assert f"it is currently {SCHEMA_VERSION}." in " ".join(page.split())


def test_each_version_after_the_first_has_upgrade_steps() -> None:
    _, *sections, _ = re.split(r"^## ", CHANGELOG, flags=re.MULTILINE)
    assert sections
    assert [each.split()[0] for each in sections if "\n### Upgrade steps\n" not in each] == []


@pytest.mark.parametrize(
    ("new", "notes", "unexplained"),
    [
        ({"site": [".mode", ".mode=cap", ".new"], "new": []}, "", []),
        ({"site": [".mode"]}, "", ["site.mode=cap"]),
        ({"site": []}, "`mode` and `site`", ["site.mode"]),
        ({"site": []}, "`site.mode` is removed", []),
        ({}, "", ["site"]),
    ],
)
def test_removal_must_be_named_in_full_in_a_newer_section(
    new: dict[str, list[str]], notes: str, unexplained: list[str]
) -> None:
    old = {"version": "1.0.0", "names": {"settings": {"site": [".mode", ".mode=cap"]}}}
    changelog = f"## Unreleased\n{notes}\n## 1.0.0\n`site`, `site.mode`, `site.mode=cap`\n"
    assert list_unexplained("settings", old, {"names": {"settings": new}}, changelog) == unexplained
