"""The version of a group: what all of its members can read.

Owns this build's number and the one table of what older builds do not know. A member that does not
know a command refuses it, and what a member refuses is part of its state: the one that knows more
would be found corrupt. So whatever is new is used only once every member knows it, which
`neuro.cluster.member.cluster_version` sees to.

Whoever adds a command, or a form that a log, a snapshot or a message has not had, raises `VERSION`
once a release, names the command below, and writes the old form until the group has the new
version. Old forms stay readable (tests/cluster/test_format_compatibility.py), and what a command does
never changes: that is another command.
"""

from __future__ import annotations

import os
from typing import Final

from neuro.cluster.replica import ReplicaError
from neuro.raft import NodeId

VERSION: Final = 2
FIRST_VERSION: Final = 1
"""Of builds that do not say which version they know."""
HEAD_BYTES: Final = 3
"""Both kinds of commands begin with their kind, its version and the operation."""
FIRST_VERSIONS: Final[dict[bytes, int]] = {}
"""How a command begins, and the first version that knows it; what is not here, all know."""
VARIABLE: Final = "NEUROCACHE_SPOKEN_VERSION"


class MembersTooOld(ReplicaError):
    """Some members do not know the command yet; nothing was changed."""

    code = "members_too_old"
    nodes: tuple[NodeId, ...] = ()


class BuildTooOld(ReplicaError):
    """A build that does not know what the group uses by now."""

    code = "build_too_old"


def find_needed(payload: bytes) -> int:
    """The first version that knows a command."""
    return FIRST_VERSIONS.get(payload[:HEAD_BYTES], FIRST_VERSION)


def find_spoken_version() -> int:
    """This build's; an earlier one where a test has it play an older build."""
    return min(VERSION, int(os.environ.get(VARIABLE, VERSION)))
