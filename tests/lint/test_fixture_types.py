"""The common fixtures have precise types, because mypy checks nothing that is done with `Any`."""

from __future__ import annotations

import re

from tests.support.repository import ROOT

FIXTURE_TYPES = {
    "benchmark": "BenchmarkFixture",
    "edge": "Edge",
    "origin": "ScriptedOrigin or RecordingOrigin",
    "start_edge": "StartEdge",
    "until": "Until",
}
UNTYPED = re.compile(rf"\b({'|'.join(FIXTURE_TYPES)}): (?:Any\b|Callable\[\.\.\., Any\])(?! =)")
"""A parameter or field without a type. A variable that is assigned a fake is not a fixture."""


def test_common_fixtures_are_not_annotated_as_any() -> None:
    files = [*(ROOT / "tests").rglob("*.py"), *(ROOT / "bench").rglob("*.py")]
    assert files
    untyped = [
        f"{file.relative_to(ROOT)}: annotate `{name}` as {FIXTURE_TYPES[name]}"
        for file in files
        for name in UNTYPED.findall(file.read_text())
    ]
    assert untyped == []
