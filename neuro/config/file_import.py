"""Decides whether the shared sections of a node's file become a new revision.

This is a three-way comparison of the file, the active revision, and the file as the node last
imported it. A change on one side wins, and a change on both is a conflict. `ImportRecord` holds all
that the comparison needs from the cluster. `neuro.features.rollout.file_importer` keeps it current,
so the loader reaches the same result without a quorum.

On a standalone node, a missing file counts as an empty one. A revision that equals the imported
file therefore ends with that file, whereas one with edits stays active.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from neuro.config.data_files import IMPORT_RECORD
from neuro.config.revision import find_file_uses, find_referenced_files

if TYPE_CHECKING:
    from neuro.config.revision import SharedText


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

    def list_secret_files(self) -> tuple[Path, ...]:
        """Return the host's files with keys or passwords that the node's file names."""
        is_secret = find_referenced_files(self.text)
        paths = self.find_permitted_files(self.text)
        return tuple(path for name, path in paths.items() if is_secret[name])

    def attach_files(self, shared: SharedText) -> SharedText:
        """Return `shared` with the permitted files of the host in place of its own copies."""
        paths = {**shared.local_paths, **self.find_permitted_files(shared.text)}
        return replace(shared, local_paths=paths)


class ImportRecord(NamedTuple):
    """What a node knows about its file and the revision history. Stored as a JSON array."""

    digest: str = ""
    """The last file that the node loaded and that needs no import, as of revision `number`."""
    number: int = 0
    files_digest: str = ""
    """Hash of the referenced files that the node last copied into a revision."""
    pushed: str | None = None
    """A newer file that became the active revision while it was on disk, without a reload."""
    later: tuple[tuple[str, bool], ...] = ()
    """The revisions after `number`, each with whether it has been active."""
    has_peers: bool = False
    has_revision: bool = False
    origin: str | None = None
    """The `origin.url` with which the node last served its sites; empty if it had none."""


class FileState(Enum):
    """How a node's file relates to the active revision."""

    EQUAL = auto()
    BEHIND = auto()
    """Only the revision has changed, and it stays active."""
    AHEAD = auto()
    """Only the file has changed. The node runs it, and submits it as a revision."""
    CONFLICT = auto()
    REJECTED = auto()
    """The file equals a push that has not become active. An import would skip its canary phase."""

    @property
    def runs_file(self) -> bool:
        """Whether the shared settings come from the file instead of the revision."""
        return self in (FileState.EQUAL, FileState.AHEAD)


def compare_file(file: str, record: ImportRecord, active: str, *, may_erase: bool) -> FileState:
    """Compare the `digest_settings` of a node's file and of the active revision.

    Args:
        may_erase: Whether an empty or missing file removes the sites, provided that the node has no
            peers.
    """
    if file == active:
        return FileState.EQUAL
    known = record.digest, record.pushed
    if file in known or not (file or (may_erase and not record.has_peers and active in known)):
        return FileState.BEHIND
    if (was_active := dict(record.later).get(file)) is not None:
        return FileState.BEHIND if was_active else FileState.REJECTED
    return FileState.AHEAD if active in known else FileState.CONFLICT


def read_import_record(data_dir: Path) -> ImportRecord:
    """Return the node's record, or an empty one if it is missing or corrupt."""
    try:
        return IMPORT_RECORD.read(IMPORT_RECORD.locate(data_dir), decode_import_record)
    except OSError, ValueError:
        return ImportRecord()


def decode_import_record(content: bytes) -> ImportRecord:
    """Parse the file that has a node's record. A missing field has its default."""
    record = ImportRecord(*json.loads(content)[: len(ImportRecord._fields)])
    return record._replace(number=int(record.number), later=tuple(dict(record.later).items()))


def describe_file_error(state: FileState, file: Path | None, number: int) -> str:
    """Return why a changed file does not replace revision `number`; empty if there is no error."""
    if state is FileState.REJECTED:
        return (
            f"the sites and shared sections of {file} are not applied: they were pushed as a "
            "revision that has not become active (see `neurocache ctl config history`). To try "
            f"again, run `neurocache ctl config push {file}`"
        )
    if state is not FileState.CONFLICT:
        return ""
    return (
        f"conflict: both {file} and the configuration (revision {number}) have changed, so the "
        "file's sites and shared sections are not applied. Compare them with `neurocache ctl "
        f"config push {file} --dry-run`. To keep the file, run `neurocache ctl config push {file}`."
        " To keep the revision, replace those sections with the output of `neurocache ctl config "
        "get`, and run `neurocache ctl config reload`"
    )
