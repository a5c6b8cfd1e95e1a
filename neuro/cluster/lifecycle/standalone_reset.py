"""Lets a node that has run standalone become a member of a cluster, if that loses no user data.

A standalone node is a Raft cluster with one voter, whose log cannot be merged with another. The log
is *unused* if it has no keys, no certificates, and no configuration beyond the node's file. The
cache and the uploads of a standalone node are not in its log, and stay.
"""

from __future__ import annotations

import shutil
from contextlib import closing
from typing import TYPE_CHECKING, Final

from neuro.cluster.lifecycle.membership_record import load_membership_record
from neuro.cluster.lifecycle.raft_control_plane import DIRECTORY_NAME
from neuro.cluster.metadata import owners
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.config import revision
from neuro.config.shared_sections import digest_settings
from neuro.errors import NeuroCacheError, StartError
from neuro.kvstore.log import offline_recovery
from neuro.kvstore.log.filesystem_interface import RealDisk
from neuro.util import file_status

if TYPE_CHECKING:
    from pathlib import Path

_DISCARDED_NAME: Final = "raft-discarded"
_SECRET_OWNERS: Final = (owners.CERTIFICATES, owners.ACME_ACCOUNTS, owners.JOIN)
"""A log has these after a restore from a backup, or with a managed CA."""


def has_unused_log(data_dir: Path, file_digest: str = "") -> bool:
    """Whether the directory has the log of a stopped standalone node without user data.

    A log that is locked, unreadable or damaged counts as used. The start of the node reports that.

    Args:
        file_digest: `digest_settings` of the shared sections of the node's file.
    """
    directory = data_dir / DIRECTORY_NAME
    state = ReplicatedState()
    try:
        record = load_membership_record(data_dir)
        if not file_status.is_dir(directory) or (record is not None and record.peers):
            return False
        with closing(RealDisk(directory)) as disk:
            if not offline_recovery.has_always_been_alone(disk):
                return False
            offline_recovery.replay(disk, state)
    except OSError, ValueError, NeuroCacheError:
        return False
    system = state.metadata.system
    if state.keys.key_count or any(system.items(owner.prefix) for owner in _SECRET_OWNERS):
        return False
    if (saved := revision.load_saved_revision(data_dir)) is None:
        return not system.items(owners.REVISIONS.prefix)
    return digest_settings(saved.text) in ("", file_digest)


def discard_log(data_dir: Path) -> None:
    """Delete the log for which `has_unused_log` has returned True, and the saved revision.

    Raises:
        StartError: A node has started in the directory since, or it cannot be written.
    """
    directory = data_dir / DIRECTORY_NAME
    discarded = data_dir / _DISCARDED_NAME
    with closing(RealDisk(directory)):
        shutil.rmtree(discarded, ignore_errors=True)
        try:
            directory.rename(discarded)  # A crash must not leave a part of the log behind.
        except OSError as error:
            raise StartError(f"cannot remove `{directory}`: {error.strerror}") from error
        # The node would write its saved revision back to the log of the cluster.
        shutil.rmtree(data_dir / revision.DIRECTORY_NAME, ignore_errors=True)
        shutil.rmtree(discarded, ignore_errors=True)
