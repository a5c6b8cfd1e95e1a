"""The documentation site builds without warnings, and every page can be reached and searched."""

from __future__ import annotations

import tomllib
from typing import TYPE_CHECKING

import pytest

import docs_site

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


def list_pages(entry: object) -> Iterator[str]:
    """Yield the paths in a navigation entry, which is a path, a list or a titled section."""
    if isinstance(entry, str):
        yield entry
        return
    assert isinstance(entry, dict | list)
    for child in entry.values() if isinstance(entry, dict) else entry:
        yield from list_pages(child)


def test_navigation_lists_every_page_once() -> None:
    navigation = tomllib.loads(docs_site.CONFIG.read_text())["project"]["nav"]
    # Decision records are listed on their own index page.
    pages = [str(path) for path in docs_site.list_sources().values() if not path.name[0].isdigit()]
    assert sorted(list_pages(navigation)) == sorted(page for page in pages if page.endswith(".md"))


@pytest.mark.slow
def test_site_builds_with_a_search_index(tmp_path: Path) -> None:
    assert docs_site.build_site(tmp_path / "docs") == 0
    assert "Rate limiting" in (tmp_path / "docs" / "site" / "search.json").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("target", ["missing.md", "index.md#missing"])
def test_broken_link_fails_the_build(
    target: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = tmp_path / "index.md"
    page.write_text(f"# Title\n\n[link]({target})\n")
    monkeypatch.setattr(docs_site, "list_sources", lambda: {page: page.relative_to(tmp_path)})
    assert docs_site.build_site(tmp_path / "docs") != 0
    page.write_text("# Title\n\n[link](index.md#title)\n")
    assert docs_site.build_site(tmp_path / "docs") == 0
