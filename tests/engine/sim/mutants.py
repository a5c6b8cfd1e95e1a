"""Faults that the engine simulation must find, as substitutions in a copy of the source.

All of them are compiled into one program, and the environment variable MUTANT selects one.
"""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.engine.sim.runner import OUT, build
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from pathlib import Path

SELECTOR = """
pub fn isPlanted(name: []const u8) bool {
    return std.mem.eql(u8, name, std.mem.span(std.c.getenv("MUTANT") orelse return false));
}
"""


@dataclass(frozen=True)
class Mutant:
    """One fault. By default, it omits the statement with which `original` begins."""

    name: str
    file: str
    """The path below zig/src."""
    original: str
    replacement: str = "if (!PLANTED) ORIGINAL"

    def apply(self, source: str) -> str:
        """Return the text of the file with the fault, which is active only if it is selected."""
        if (count := source.count(self.original)) != 1:
            raise ValueError(f"{self.name}: expected 1 match in {self.file}, found {count}")
        text = self.replacement.replace("PLANTED", f'@import("root").isPlanted("{self.name}")')
        return source.replace(self.original, text.replace("ORIGINAL", self.original))


FORMER_BUGS = (
    Mutant(
        "refetched-image-keeps-its-offset",
        "fetch/drivers/slicing.zig",
        "miss.image.reset(loop);",
        "if (PLANTED) { miss.image.result = null; miss.image.verifier = null; } else ORIGINAL",
    ),
    Mutant(
        "header-outlives-its-manifest",
        "fetch/forwarding/request_headers.zig",
        "try scratch.concat(&.{meta.vary_values[index] orelse return headers})",
        "if (PLANTED) (meta.vary_values[index] orelse return headers) else ORIGINAL",
    ),
    Mutant(
        "purge-sends-body-before-head",
        "fetch/slices/transfer.zig",
        "if (!is_stored and self.head != null) return .progressed;",
    ),
)
LIFETIME_FAULTS = (
    Mutant(
        "blocked-body-is-not-pinned",
        "downstream/output.zig",
        "if (source) |from| from.pin(worker.loop.slab);",
    ),
    Mutant(
        "finished-miss-keeps-its-timer",
        "fetch/miss.zig",
        "self.cancelTimer();\n        _ = self.takeQuery",
    ),
    Mutant(
        "finished-miss-keeps-its-query",
        "fetch/miss.zig",
        "_ = self.takeQuery();\n        revalidations.finish",
    ),
    Mutant(
        "freed-fetch-stays-scheduled",
        "upstream/fetch.zig",
        "if (self.is_due) fetches.due.remove(&self.in_due);",
    ),
    Mutant(
        "freed-exchange-waits-for-a-fill",
        "downstream/teardown.zig",
        "worker.followers.remove(exchange);",
    ),
    Mutant(
        "discarded-command-keeps-its-pin",
        "downstream/response_commands.zig",
        "if (command.object) |object| worker.loop.slab.unpin(object);\n    command.destroy();",
    ),
    Mutant(
        "reload-frees-a-table-in-use",
        "rules/site_table.zig",
        "pub const destroy = release;",
        "pub fn destroy(self: *Table) void {"
        " if (PLANTED) self.references.raw = 1; self.release(); }",
    ),
    Mutant(
        "held-slice-stays-pinned",
        "fetch/slices/transfer.zig",
        "if (self.held) |held| slab.unpin(held.slice);",
    ),
    Mutant(
        "dial-leaves-its-attempts-open",
        "upstream/dial.zig",
        "for (&self.attempts) |*attempt| self.close(attempt);",
    ),
    Mutant(
        "epoll-generation-is-ignored",
        "net/epoll_tag.zig",
        "record.generation == self.generation",
        "PLANTED or ORIGINAL",
    ),
)
CACHING_FAULTS = (
    Mutant(
        "expired-response-is-not-revalidated",
        "fetch/lookup.zig",
        "} else if (decision.action.serves()) {",
        "} else if (decision.action.serves() or (PLANTED and decision.action == .revalidate)) {",
    ),
    Mutant(
        "cold-misses-are-not-collapsed",
        "fetch/lookup.zig",
        "try collapsing.lockOrWait(miss, is_cold)",
        "!(PLANTED and is_cold) and ORIGINAL",
    ),
)
MUTANTS = (*FORMER_BUGS, *LIFETIME_FAULTS, *CACHING_FAULTS)


def build_mutants(mode: str) -> Path:
    """Compile a copy of the source with all mutants, and return the program."""
    directory = OUT / "engine-mutants"
    shutil.rmtree(directory, ignore_errors=True)
    sources = directory / "zig"
    shutil.copytree(ROOT / "zig", sources, ignore=shutil.ignore_patterns(".zig-cache", "zig-out"))
    for mutant in MUTANTS:
        file = sources / "src" / mutant.file
        file.write_text(mutant.apply(file.read_text()))
    with (sources / "sim.zig").open("a") as root:
        root.write(SELECTOR)
    return build(mode, sources, directory)
