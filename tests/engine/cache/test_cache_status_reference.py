"""docs/reference/cache-status.md is current and lists every value that a node sends."""

from __future__ import annotations

import re

from generators.cache_status import ORIGIN_ERRORS, OTHER_DETAILS, render_page
from neuro.features.explain.reason_codes import REASONS
from tests.support.repository import ROOT


def find_in_sources(directory: str, files: str, pattern: str) -> set[str]:
    sources = (path.read_text(encoding="utf-8") for path in (ROOT / directory).rglob(files))
    found = {value for source in sources for value in re.findall(pattern, source)}
    assert found, f"{pattern} no longer matches anything in {directory}"
    return found


def test_the_page_is_up_to_date() -> None:
    page = "docs/reference/cache-status.md"
    hint = "run: make generate"
    assert (ROOT / page).read_text(encoding="utf-8") == render_page(), hint


def test_every_literal_detail_is_documented() -> None:
    sent = find_in_sources("neuro", "*.py", r'(?:detail ?= ?b|exchange\.reason = )"([a-z-]+)"')
    sent |= find_in_sources("zig/src", "*.zig", r"; detail=([a-z_-]+)")
    assert sent - {*REASONS, *OTHER_DETAILS, *ORIGIN_ERRORS} == set()


def test_every_origin_error_is_documented() -> None:
    codes = find_in_sources("zig/src", "*.zig", r"reason = \.(upstream_[a-z]+|request_body_broken)")
    assert codes == set(ORIGIN_ERRORS)
