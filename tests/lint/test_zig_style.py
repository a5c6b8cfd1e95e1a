"""The conventions for Zig sources that `zig fmt` does not enforce.

Source: CONTRIBUTING.md, section "Code".
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.repository import ROOT, name_of, sources

COLUMNS_MAX = 100
FILES = {file: file.read_text() for file in sources(".zig")}

REQUEST_PATH = {
    "compression",
    "downstream",
    "fetch",
    "http",
    "http2",
    "http3",
    "net",
    "proxy",
    "rules",
    "shared",
    "tls",
    "upstream",
}
UNCOUNTED_MEMORY = {
    "downstream/thread_state.zig": "one receive buffer per thread",
    "http3/endpoint.zig": "tables that the connection limit bounds",
    "net/geo_database.zig": "configuration",
    "net/local_alias.zig": "configuration",
    "net/struct_pool.zig": "a record is charged while it is in use",
    "proxy/event_loop_context.zig": "the rings of a thread",
    "rules/site_table.zig": "configuration",
    "shared/cache_groups.zig": "has its own limit",
    "shared/cache_lock.zig": "at most one small record per miss",
    "shared/checked_pages.zig": "one list per site, which the watcher limits",
    "shared/cluster.zig": "configuration",
    "shared/learned_values.zig": "has its own limit",
    "shared/limits/client_counts.zig": "a few counters per miss",
    "shared/limits/fair_slots.zig": "a few counters per tunnel or live stream",
    "shared/publishing/published_urls.zig": "one list per site, which the sitemap reader limits",
    "shared/request_history.zig": "one fixed block per thread",
    "shared/staleness/staleness_ledger.zig": "two budgets per rule, and a limited table",
    "shared/site_response_counters.zig": "one table per thread",
    "tls/certificate_table.zig": "configuration",
    "upstream/bucket_gateway.zig": "configuration",
    "upstream/origin_set.zig": "configuration",
    "upstream/origin_state.zig": "configuration",
}
"""The files of the request path that may allocate without a memory account, and why."""


def find_misnamed_imports(file: Path, text: str) -> list[str]:
    """Return the names of imported files that are neither `stem` nor its one qualified form."""
    misnamed = []
    for name, path in re.findall(r'const (\w+) =\s+@import\(\s*"([^"]+)",?\s*\);', text):
        imported = (file.parent / path).resolve()
        stem, directory = imported.stem, imported.parent.name
        if name not in {stem, f"{stem}_module" if stem == directory else f"{directory}_{stem}"}:
            misnamed.append(name)
    return misnamed


def test_lines_are_short() -> None:
    assert not [
        f"{name_of(file)}:{number}"
        for file, text in FILES.items()
        for number, line in enumerate(text.splitlines(), 1)
        if len(line) > COLUMNS_MAX
    ]


def test_imports_are_named_after_their_files() -> None:
    assert not {
        name_of(file): names
        for file, text in FILES.items()
        if (names := find_misnamed_imports(file, text))
    }


@pytest.mark.parametrize(
    ("name", "path", "is_allowed"),
    [
        ("index", "index.zig", True),
        ("slab_module", "slab.zig", True),
        ("http_headers", "../http/headers.zig", True),
        ("http", "../http/headers.zig", False),
        ("index_of", "index.zig", False),
    ],
)
def test_misnamed_import_is_reported(name: str, path: str, is_allowed: bool) -> None:
    text = f'const {name} = @import("{path}");'
    assert (not find_misnamed_imports(ROOT / "zig/src/slab/fill.zig", text)) == is_allowed


def test_c_functions_are_not_declared_by_hand() -> None:
    declaration = re.compile(r'\bextern (?:"c" )?fn ')
    assert not [name_of(file) for file, text in FILES.items() if declaration.search(text)]


@pytest.mark.parametrize("kind", ["test", "race"])
def test_every_test_file_is_part_of_its_program(kind: str) -> None:
    directory = ROOT / "zig" / "test"
    program = FILES[directory / f"{kind}s.zig"]
    assert not [file for file in directory.glob(f"*_{kind}.zig") if f'"{file.name}"' not in program]


def test_request_path_allocates_only_from_memory_accounts() -> None:
    uncounted = re.compile(r"\b(sys\.allocat|heap\.\w+_allocator|c\.(m|c|re)alloc\()")
    names = {
        name_of(file).removeprefix("zig/src/")
        for file, text in FILES.items()
        if uncounted.search(text)
    }
    assert {name for name in names if name.split("/")[0] in REQUEST_PATH} == set(UNCOUNTED_MEMORY)
