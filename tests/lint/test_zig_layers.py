"""Imports between the directories of zig/src follow the layering, and each directory stays small.

Source: ARCHITECTURE.md.
"""

from __future__ import annotations

import posixpath
import re
from collections import Counter

import pytest

from tests.support.repository import ROOT, sources

SOURCE = ROOT / "zig" / "src"
ENTRY = "root.zig"
"""The library's root file. It collects the exports, so it is above every directory."""
BASE = ""
"""The pseudo-directory of all other files directly in zig/src."""
MISS = "fetch/miss.zig"
BELOW_MISS = (
    "fetch/peers",
    "fetch/slices",
    "fetch/storing",
    "fetch/forwarding",
    "fetch/learning",
    "fetch/messages",
    "fetch/state",
)
"""Top to bottom, the directories that take parts of a miss and return results."""

LAYERS = (
    ({ENTRY},),
    ({"interface"},),
    ({"engine"},),
    ({"http3"},),
    ({"http2"},),
    ({"fetch", "fetch/drivers"},),
    *(({name},) for name in BELOW_MISS),
    ({"downstream"},),
    ({"upstream"},),
    ({"proxy", "proxy/prediction"}, {"tls"}),
    ({"compression"}, {"access_log"}),
    (
        {
            "shared",
            "shared/limits",
            "shared/publishing",
            "shared/staleness",
            "rules",
            "rules/access",
            "rules/conditions",
            "rules/origin",
        },
    ),
    ({"shared/load"},),
    ({"net"},),
    ({"http", "http/caching", "http/proxying"}, {"slab", "slab/maintenance", "slab/purge"}),
    ({"arena"},),
    ({"eviction"}, {"disk"}),
    ({BASE},),
)
"""Top to bottom. Directories in one set may import each other; sets in one layer may not."""

DIRECTORY_FILES_MAX = 20

POSITIONS = {
    name: (depth, peers) for depth, layer in enumerate(LAYERS) for peers in layer for name in peers
}
FILES = {
    file.relative_to(SOURCE).as_posix(): file.read_text()
    for file in sources(".zig")
    if file.is_relative_to(SOURCE)
}


def directory_of(name: str) -> str:
    return ENTRY if name == ENTRY else posixpath.dirname(name)


def imports_of(name: str, text: str) -> list[str]:
    return [
        posixpath.normpath(posixpath.join(posixpath.dirname(name), path))
        for path in re.findall(r'@import\(\s*"([^"]+\.zig)"', text)
    ]


def forbidden_imports(name: str, text: str) -> list[str]:
    """Return the file's imports that are neither in a lower layer nor in its own set."""
    depth, own = POSITIONS[directory_of(name)]
    return [
        other
        for other in imports_of(name, text)
        if directory_of(other) not in own and POSITIONS[directory_of(other)][0] <= depth
    ]


def test_every_directory_has_a_layer() -> None:
    assert {directory_of(name) for name in FILES} == set(POSITIONS)


def test_imports_point_downward() -> None:
    upward = [
        f"{name} imports {other}"
        for name, text in FILES.items()
        for other in forbidden_imports(name, text)
    ]
    assert not upward, "move the shared code to a lower layer, or call from the upper layer"


@pytest.mark.parametrize(
    ("name", "path", "is_allowed"),
    [
        ("proxy/hit.zig", "../http/request_parser.zig", True),
        ("proxy/hit.zig", "read_while_write.zig", True),
        ("slab/maintenance/reclaim.zig", "../slab.zig", True),
        ("slab/maintenance/thread.zig", "../../sys.zig", True),
        ("proxy/hit.zig", "../downstream/thread_state.zig", False),
        ("proxy/hit.zig", "../tls/server_connection.zig", False),
        ("http/request_semantics.zig", "../rules/site_table.zig", False),
        ("slab/slab.zig", "../http/date.zig", False),
        ("arena/arena.zig", "../slab/slab.zig", False),
        ("sys.zig", "net/remote_address.zig", False),
        ("engine/engine.zig", "../root.zig", False),
    ],
)
def test_upward_or_sideways_import_is_reported(name: str, path: str, is_allowed: bool) -> None:
    assert (not forbidden_imports(name, f'const a = @import("{path}").A;')) == is_allowed


def find_importers(target: str, files: dict[str, str]) -> dict[str, str]:
    """Map each file that imports `target`, directly or indirectly, to its first step toward it."""
    imports = {name: imports_of(name, text) for name, text in files.items()}
    steps: dict[str, str] = {}
    pending = [target]
    while pending:
        imported = pending.pop(0)
        found = [name for name in files if name not in steps and imported in imports[name]]
        steps |= dict.fromkeys(found, imported)
        pending += found
    return steps


def find_users_of_miss(files: dict[str, str]) -> dict[str, str]:
    steps = find_importers(MISS, files)
    return {name: step for name, step in steps.items() if directory_of(name) in BELOW_MISS}


def test_lower_layers_of_fetch_do_not_import_the_miss() -> None:
    assert not find_users_of_miss(FILES), "return a result, and act on it in fetch/drivers"


def test_the_miss_is_in_no_import_cycle() -> None:
    assert MISS not in find_importers(MISS, FILES), "move the state to a lower layer"


@pytest.mark.parametrize(
    ("edited", "path", "reported"),
    [
        ("fetch/state/input.zig", "../miss.zig", "fetch/state/input.zig"),
        ("fetch/slices/gaps.zig", "../drivers/slicing.zig", "fetch/slices/gaps.zig"),
        ("fetch/peers/serving.zig", "../failure.zig", "fetch/peers/serving.zig"),
        ("upstream/fetch.zig", "../fetch/miss.zig", "fetch/storing/cache_fill.zig"),
    ],
)
def test_direct_or_indirect_import_of_the_miss_is_reported(
    edited: str, path: str, reported: str
) -> None:
    text = f'{FILES[edited]}const a = @import("{path}");'
    assert reported in find_users_of_miss(FILES | {edited: text})


def test_directories_are_small() -> None:
    counts = Counter(map(directory_of, FILES))
    assert not {
        directory: count for directory, count in counts.items() if count > DIRECTORY_FILES_MAX
    }
