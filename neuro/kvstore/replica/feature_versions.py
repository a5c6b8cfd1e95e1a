"""Feature versions, which let members of different builds share a cluster.

A member rejects a command that it does not know, and rejections are part of the replicated state,
so a newer member would diverge and be reported as corrupt. New features are therefore used only
when every member supports them; `neuro.kvstore.driver.cluster_version` enforces this.

To add a command or a log, snapshot or message format: raise `VERSION` (once per release), list the
command below, and write the old format until the cluster has the new version. Old formats stay
readable (tests/cluster/test_format_compatibility.py). Never change what a command does; add a new
one.
"""

from __future__ import annotations

import os
from typing import Final

from neuro.kvstore.replica.interfaces import ReplicaError
from neuro.raft import NodeId

VERSION: Final = 3
FIRST_VERSION: Final = 1
"""Version of a new cluster, and of a member that has not reported one."""
HEAD_BYTES: Final = 3
"""Length of the prefix of every command: its kind, format version and operation."""
FIRST_VERSIONS: Final[dict[bytes, int]] = {}
"""First feature version that supports each command prefix, including those of an application's
state machine. All builds support unlisted ones.
"""
VARIABLE: Final = "NEUROCACHE_SPOKEN_VERSION"


class MembersTooOld(ReplicaError):
    """The command was not proposed, because some members run a build that lacks it."""

    code = "members_too_old"
    nodes: tuple[NodeId, ...] = ()


class BuildTooOld(ReplicaError):
    """This build does not support the feature version that the cluster uses."""

    code = "build_too_old"


def get_required_version(payload: bytes) -> int:
    """Return the lowest feature version that supports an encoded command."""
    return FIRST_VERSIONS.get(payload[:HEAD_BYTES], FIRST_VERSION)


def get_supported_version() -> int:
    """Return this build's feature version, which tests can lower through the environment."""
    return min(VERSION, int(os.environ.get(VARIABLE, VERSION)))
