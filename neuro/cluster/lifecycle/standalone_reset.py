"""Lets a node that has run standalone become a member of a cluster, if that loses no user data.

A standalone node is a Raft cluster with one voter, whose log cannot be merged with another. The log
can be discarded if it has no keys, and no configuration beyond the node's file. The cache, uploads
and certificates of a standalone node are not in its log, and stay.
"""

from __future__ import annotations

import shutil
from contextlib import closing
from typing import TYPE_CHECKING, Final

from neuro.cluster.lifecycle.membership_record import load_membership_record
from neuro.cluster.lifecycle.raft_control_plane import DIRECTORY_NAME
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.config import revision
from neuro.config.file_import import read_import_record
from neuro.config.shared_sections import digest_settings
from neuro.errors import NeuroCacheError
from neuro.kvstore.log import offline_recovery
from neuro.kvstore.log.filesystem_interface import RealDisk

if TYPE_CHECKING:
    from pathlib import Path

_DISCARDED_NAME: Final = "raft-discarded"


def discard_unused_log(data_dir: Path, file_digest: str = "") -> bool:
    """Delete the Raft log of a stopped standalone node that has no user data, and return True.

    A log that is locked, unreadable or damaged stays. The start of the node reports that.

    Args:
        file_digest: `digest_settings` of the shared sections of the node's file.
    """
    directory = data_dir / DIRECTORY_NAME
    try:
        record = load_membership_record(data_dir)
        if not directory.is_dir() or (record is not None and record.peers):
            return False
        with closing(RealDisk(directory)) as disk:
            if not offline_recovery.has_always_been_alone(disk):
                return False
            if _has_keys(disk) or _has_other_configuration(data_dir, file_digest):
                return False
            # The node would write its saved revision back to the log of the cluster.
            shutil.rmtree(data_dir / revision.DIRECTORY_NAME, ignore_errors=True)
            # A crash must not leave a part of the log behind.
            discarded = data_dir / _DISCARDED_NAME
            shutil.rmtree(discarded, ignore_errors=True)
            directory.rename(discarded)
            shutil.rmtree(discarded, ignore_errors=True)
    except (OSError, ValueError, NeuroCacheError):
        return False
    return True


def _has_keys(disk: RealDisk) -> bool:
    state = ReplicatedState()
    offline_recovery.replay(disk, state)
    return state.keys.key_count > 0


def _has_other_configuration(data_dir: Path, file_digest: str) -> bool:
    """Whether the active revision has settings that the node's file lacks, or is unreadable."""
    if (saved := revision.load_saved_revision(data_dir)) is None:
        return read_import_record(data_dir).has_revision
    return digest_settings(saved.text) not in ("", file_digest)
