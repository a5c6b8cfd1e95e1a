"""The owners of the system table, each with its key prefix, quota and storage flags.

Quotas decide the results of commands, so every member needs all of them, also those of features
that it does not run. That is why they are declared here. Changing one is a format change.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from neuro.cluster.metadata.limits import NODE_COUNT_MAX

MIB: Final = 1 << 20


@dataclass(frozen=True, slots=True, eq=False)
class Owner:
    """A part of the system table. A name belongs to the owner with the longest matching prefix."""

    prefix: str
    count_max: int = 256
    """Number of entries."""
    bytes_max: int = MIB
    """Total size of the values."""
    is_backed_up: bool = False
    """Whether `ctl cluster backup` includes the entries."""
    is_copied_to_files: bool = False
    """Whether each node keeps a copy, which is readable without a quorum; see `MirroredTable`."""


REVISIONS: Final = Owner("config/", 1_024, 49 * MIB, is_backed_up=True)
"""The rollout state, and 48 MiB of configuration revisions."""
ACME_ACCOUNTS: Final = Owner("account/", is_backed_up=True, is_copied_to_files=True)
CERTIFICATES: Final = Owner(
    "certificate/", 4_096, 24 * MIB, is_backed_up=True, is_copied_to_files=True
)
"""ACME certificates. One takes about 5 kB with its chain and key."""
ACME_FAILURES: Final = Owner("failure/", 4_096, 4 * MIB, is_copied_to_files=True)
ACME_CHALLENGES: Final = Owner("acme-challenge/")
ACME_LOCK: Final = Owner("lock")
TICKET_KEYS: Final = Owner("tickets", is_copied_to_files=True)
GENERATION: Final = Owner("generation")
"""One value, which changes whenever the session ticket keys must be replaced."""
JOIN: Final = Owner("join/")
"""The managed CA and the join tokens."""
MEMBER_RECORDS: Final = Owner("member/", 2 * NODE_COUNT_MAX, 2 * MIB)
"""One record for each live or former node."""
DNS: Final = Owner("dns/", 2 * NODE_COUNT_MAX, 4 * MIB)
"""A health report and a DNS-01 challenge response for each node."""
MODELS: Final = Owner("models/", bytes_max=8 * MIB)
"""The last few GPT-2 models. One takes 131 kB, and at most 1 MiB."""
TRAINING: Final = Owner("models/train")
"""The node that trains, and its progress."""
ERASURES: Final = Owner("models/erased-prefixes/", NODE_COUNT_MAX, 13 * MIB)
"""Up to 48 KiB of requests to forget URLs for each node that has received any."""
DASHBOARD_LOGINS: Final = Owner("dashboard-logins")
"""One value, with the hashes of the dashboard's sessions and login codes."""
UNDECLARED: Final = Owner("")
"""All other names, such as the write markers, and those that a newer build writes during a rolling
upgrade.
"""

OWNERS: Final = tuple(
    sorted(
        [each for each in globals().values() if isinstance(each, Owner)],
        key=lambda owner: owner.prefix,
        reverse=True,
    )
)
"""All of the above. A prefix comes before any shorter one that it starts with."""


def get_owner(name: str) -> Owner:
    """Return the owner of an entry."""
    return next(owner for owner in OWNERS if name.startswith(owner.prefix))


def list_owners(prefix: str) -> list[Owner]:
    """Return the owners that can have names that start with `prefix`."""
    enclosing = get_owner(prefix)
    return [owner for owner in OWNERS if owner is enclosing or owner.prefix.startswith(prefix)]
