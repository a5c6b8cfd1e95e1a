"""Decides whether the shared sections of a node's file become a new revision.

This is a three-way comparison of the file, the active revision, and the file as the node last
imported it. A change on one side wins, and a change on both is a conflict. The loader uses it with
the saved revision, and `neuro.rollout.file_importer` with the state of the cluster.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config.revision import DIRECTORY_NAME, find_file_uses

if TYPE_CHECKING:
    from neuro.config.revision import SharedText

RECORD_FILE_NAME: Final = "imported"


@dataclass(frozen=True, slots=True)
class OwnText:
    """The shared sections of a node's file, their `digest_settings`, and the file's directory."""

    text: str = field(default="", repr=False)
    digest: str = ""
    directory: Path = Path()

    def find_permitted_files(self, text: str) -> dict[str, Path]:
        """Return the host's files that a revision with `text` reads, by their name in it.

        The node's file must name such a file for the same settings. A revision therefore cannot
        read any other file, or serve a private key as an error page.
        """
        own = find_file_uses(self.text)
        return {
            name: (self.directory / Path(name).expanduser()).absolute()
            for name, keys in (find_file_uses(text).items() if own else ())
            if keys <= own.get(name, set())
        }

    def attach_files(self, shared: SharedText) -> SharedText:
        """Return `shared` with the permitted files of the host in place of its own copies."""
        paths = {**shared.local_paths, **self.find_permitted_files(shared.text)}
        return replace(shared, local_paths=paths)


class ImportRecord(NamedTuple):
    """The last state of a node's file that was also a revision. Stored as a JSON array."""

    digest: str = ""
    number: int = 0
    files_digest: str = ""
    """Hash of the referenced files that the node last copied into a revision."""


class FileState(Enum):
    """How a node's file relates to the active revision."""

    EQUAL = auto()
    BEHIND = auto()
    """Only the revision has changed, and it stays active."""
    AHEAD = auto()
    """Only the file has changed. The node runs it, and submits it as a revision."""
    CONFLICT = auto()


def compare_file(file: str, imported: str, active: str, *, is_single_node: bool) -> FileState:
    """Compare three results of `digest_settings`. An empty file never erases a cluster's sites."""
    if file == active:
        return FileState.EQUAL
    if file == imported or not (file or (is_single_node and active == imported)):
        return FileState.BEHIND
    return FileState.AHEAD if active == imported else FileState.CONFLICT


def read_import_record(data_dir: Path) -> ImportRecord:
    """Return the node's record, or an empty one if it is missing or corrupt."""
    try:
        data = (data_dir / DIRECTORY_NAME / RECORD_FILE_NAME).read_bytes()
        digest, number, files_digest, *_ = json.loads(data)
        return ImportRecord(str(digest), int(number), str(files_digest))
    except (OSError, ValueError, TypeError):
        return ImportRecord()


def describe_conflict(file: Path | None, number: int) -> str:
    """Return the message for `FileState.CONFLICT` with revision `number`."""
    return (
        f"conflict: both {file} and the configuration (revision {number}) have changed, so the "
        "file's sites and shared sections are not applied. Compare them with `neurocache ctl "
        f"config push {file} --dry-run`. To keep the file, run `neurocache ctl config push {file}`."
        " To keep the revision, replace those sections with the output of `neurocache ctl config "
        "get`, and run `neurocache ctl config reload`"
    )
