"""Imports of Zig run one way between the rooms of zig/src, and each room is small enough to know.

Source: ARCHITECTURE.md, section "Packages and their rooms".
"""

from __future__ import annotations

import posixpath
import re
from collections import Counter

import pytest

from tests.lint.repository import ROOT, sources

SOURCE = ROOT / "zig" / "src"
ENTRY = "root.zig"
"""It gathers what leaves the library, so it stands above all rooms."""
GROUND = ""
"""The room of the other files that lie in no folder."""

LAYERS = (
    ({ENTRY},),
    ({"engine"},),
    ({"http3"},),
    ({"http2"},),
    ({"misses"},),
    ({"edge"},),
    ({"origin"},),
    ({"answers"}, {"tls"}),
    ({"bridge"},),
    ({"net"},),
    ({"http"}, {"slab", "arena", "eviction", "disk"}),
    ({GROUND},),
)
"""From the top. Rooms of one set may import each other; sets of one layer may not."""

ROOM_FILES_MAX = 20

PLACES = {
    room: (depth, rooms) for depth, layer in enumerate(LAYERS) for rooms in layer for room in rooms
}
FILES = {
    file.relative_to(SOURCE).as_posix(): file.read_text()
    for file in sources(".zig")
    if file.is_relative_to(SOURCE)
}


def room_of(name: str) -> str:
    return ENTRY if name == ENTRY else posixpath.dirname(name)


def forbidden_imports(name: str, text: str) -> list[str]:
    """The files that a file imports and that stand neither below it nor in its own set of rooms."""
    depth, own = PLACES[room_of(name)]
    imported = (
        posixpath.normpath(posixpath.join(posixpath.dirname(name), path))
        for path in re.findall(r'@import\(\s*"([^"]+\.zig)"', text)
    )
    return [
        other
        for other in imported
        if room_of(other) not in own and PLACES[room_of(other)][0] <= depth
    ]


def test_every_room_has_a_layer() -> None:
    assert {room_of(name) for name in FILES} == set(PLACES)


def test_imports_run_downwards() -> None:
    upward = [
        f"{name} imports {other}"
        for name, text in FILES.items()
        for other in forbidden_imports(name, text)
    ]
    assert not upward, "move what both need downwards, or let the upper one make the call"


@pytest.mark.parametrize(
    ("name", "path", "is_allowed"),
    [
        ("proxy/hit.zig", "../http/request_parser.zig", True),
        ("proxy/hit.zig", "read_while_write.zig", True),
        ("slab/maintenance/reclaim.zig", "../slab/slab.zig", True),
        ("slab/maintenance/thread.zig", "../sys.zig", True),
        ("proxy/hit.zig", "../downstream/worker.zig", False),
        ("proxy/hit.zig", "../tls/channel.zig", False),
        ("http/request.zig", "../rules/sites.zig", False),
        ("slab/slab.zig", "../http/date.zig", False),
        ("sys.zig", "net/remote_address.zig", False),
        ("engine/core.zig", "../root.zig", False),
    ],
)
def test_an_import_upwards_or_sideways_is_found(name: str, path: str, is_allowed: bool) -> None:
    assert (not forbidden_imports(name, f'const a = @import("{path}").A;')) == is_allowed


def test_rooms_are_small() -> None:
    counts = Counter(map(room_of, FILES))
    assert not {room: count for room, count in counts.items() if count > ROOM_FILES_MAX}
