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
FEATURES = ("fetch/peers", "fetch/slices")
"""Directories that return decisions, which fetch/drivers applies to a miss."""

LAYERS = (
    ({ENTRY},),
    ({"engine"},),
    ({"http3"},),
    ({"http2"},),
    ({"fetch", "fetch/drivers", "fetch/learning", "fetch/state", "fetch/storing", *FEATURES},),
    ({"downstream"},),
    ({"upstream"},),
    ({"proxy", "dictionary"}, {"tls"}),
    ({"compression"}, {"access_log"}),
    ({"shared", "shared/limits", "rules", "rules/access", "rules/conditions", "rules/origin"},),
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


def forbidden_imports(name: str, text: str) -> list[str]:
    """Return the file's imports that are neither in a lower layer nor in its own set."""
    depth, own = POSITIONS[directory_of(name)]
    imported = (
        posixpath.normpath(posixpath.join(posixpath.dirname(name), path))
        for path in re.findall(r'@import\(\s*"([^"]+\.zig)"', text)
    )
    return [
        other
        for other in imported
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


def uses_miss(text: str) -> bool:
    """Return whether code outside of tests names a miss or imports a driver."""
    code = re.sub(r'^test "(?s:.*?)^}|//.*', "", text, flags=re.MULTILINE)
    return bool(re.search(r"\b[Mm]iss\b(?!\.zig)|drivers/(?!transfer_io\.zig)", code))


def test_features_do_not_use_the_miss() -> None:
    names = [name for name in FILES if directory_of(name) in FEATURES and uses_miss(FILES[name])]
    assert not names, "return a decision, and apply it in fetch/drivers"


@pytest.mark.parametrize(
    ("text", "is_allowed"),
    [
        ('const Error = @import("../miss.zig").Error; // Ends the miss.', True),
        ('const TransferIo = @import("../drivers/transfer_io.zig").TransferIo;', True),
        ('const Owner = @import("../miss.zig").Miss;', False),
        ('const slicing = @import("../drivers/slicing.zig");', False),
        ("const owner = io.client().?.miss;", False),
        ('test "a" {\n}\nfn run(miss: anytype) void {\n}', False),
    ],
)
def test_use_of_the_miss_is_reported(text: str, is_allowed: bool) -> None:
    assert uses_miss(text) != is_allowed


def test_directories_are_small() -> None:
    counts = Counter(map(directory_of, FILES))
    assert not {
        directory: count for directory, count in counts.items() if count > DIRECTORY_FILES_MAX
    }
