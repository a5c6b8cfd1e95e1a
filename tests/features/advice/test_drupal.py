"""The reason for an uncached page of Drupal names the setting that makes it cacheable."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.support.node_process import served, wait_until
from tests.support.recording_origin import RecordingOrigin
from tests.support.revisions import site_table

if TYPE_CHECKING:
    from pathlib import Path

PRIVATE = (b"Content-Type: text/html", b"Cache-Control: must-revalidate, no-cache, private")


@pytest.mark.slow
def test_only_drupal_gets_its_setting_with_the_reason(tmp_path: Path) -> None:
    with RecordingOrigin() as drupal, RecordingOrigin() as other:
        drupal.default = lambda sent: sent.respond(b"page", *PRIVATE, b"X-Generator: Drupal 10")
        other.default = lambda sent: sent.respond(b"page", *PRIVATE)
        recipe = 'recipe = "website"\n'
        sites = site_table(drupal, recipe, "drupal.test") + site_table(other, recipe, "other.test")
        (tmp_path / "neurocache.toml").write_text(sites)
        with served(tmp_path, "--no-cluster") as node:

            def read_reasons() -> dict[str, str]:
                rows = node.get_private_json("/api/v1/page-views")["sites"]
                return {
                    row["site"]: page["reason"]
                    for row in rows
                    for page in (row["checks"] or {}).get("skipped", [])
                    if page["is_requested"]
                }

            wait_until(lambda: len(read_reasons()) == 2, "both front pages are checked")
            reasons = read_reasons()
    assert reasons["other.test"] == "its `Cache-Control` header has `private`"
    assert "Browser and proxy cache maximum age" in reasons["drupal.test"]
