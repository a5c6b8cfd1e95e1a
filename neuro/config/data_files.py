"""Every kind of file in a node's data directory, with the version of its format.

The declarations are in one module, because a node checks all versions before it loads a feature or
changes a file. To change a format, raise its version here, and give its loader a decoder for the
previous one. docs/development/internals/state.md has the steps.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from neuro.util.stored_format import StoredFormat

# -- The directory

DIRECTORY: Final = StoredFormat("data", "format", 2)
"""Raise this version only to keep older releases out of a directory that they would damage."""
NODE_NAME: Final = StoredFormat("name", "name")
TOKEN: Final = StoredFormat("token", "token")
RESTORED_FROM: Final = StoredFormat("restored-from", "restored-from")
UNVERSIONED_PATTERNS: Final = (
    *("lock", "raft/lock", "node.log", "training/**", ".cache/**"),
    *("requests.sqlite-journal", "raft/wal-spare", "raft/wal-draft", "raft-discarded/**"),
    *("arena.checksums", "certificate-index"),
)
"""Locks, logs, temporary files, and files that the node verifies and rebuilds from other files."""

# -- The cache

ARENA: Final = StoredFormat(
    "arena",
    "arena",
    7,  # Mirrors `schema` in zig/src/arena/superblock.zig.
    # Both copies of the superblock must agree, so that damage is not taken for a newer version.
    header=rb"NCRAEB1\0(.{4}).{4084}NCRAEB1\0\1",
    decode_number=partial(int.from_bytes, byteorder="little"),
)
ARENA_IDENTITY: Final = StoredFormat(
    "arena-identity", "arena.identity", header=rb"format (\d{1,9})\n"
)
SITE_IDS: Final = StoredFormat("site-ids", "site-ids.json")

# -- The cluster. `neuro.kvstore.log` has the versions that the Raft files are written with.

RAFT_LOG: Final = StoredFormat(
    "raft-log", "raft/wal-*.log", 2, header=rb'.{37}\{"base":.*?\],"format":(\d{1,9}),'
)
RAFT_SNAPSHOT: Final = StoredFormat(
    "raft-snapshot", "raft/snapshot-*", 2, header=rb"NCSNAP\0(.)", decode_number=int.from_bytes
)
RAFT_IDENTITY: Final = StoredFormat("raft-identity", "raft/identity*.json")
MEMBERS: Final = StoredFormat("members", "members.json")
CLUSTER_PEM: Final = StoredFormat("cluster-pem", "tls/*.pem")
CLUSTER_KEYS: Final = StoredFormat("cluster-key", "tls/*.key")
ACCEPTED_KEYS: Final = StoredFormat("accepted-keys", "tls/*.accepted-keys")
ISSUED_CERTIFICATES: Final = StoredFormat("issued", "tls/issued")
JOIN_TOKEN_ID: Final = StoredFormat("join-token-id", "tls/join-token-id")

# -- HTTPS and the dashboard

LOCAL_CA: Final = StoredFormat("local-ca", "https/ca/*")
RETIRED_LOCAL_CA: Final = StoredFormat("retired-local-ca", "https/ca-until-*.pem")
SECRETS: Final = StoredFormat("secret", "https/secrets/**")
CERTIFIED_NAMES: Final = StoredFormat("certified-names", "certified-names")
SESSIONS: Final = StoredFormat("sessions", "sessions/*")

# -- Statistics and learning

STATISTICS: Final = StoredFormat(
    "statistics",
    "requests.sqlite",
    2,  # SQLite's `user_version`, which 0.7 and 0.8 leave at 0.
    header=rb"SQLite format 3\0.{44}(.{4})",
    decode_number=int.from_bytes,
)
COUNTS: Final = StoredFormat("counts", "models/counts", bytes_max=256 << 20)
APPLIED_ERASURES: Final = StoredFormat("applied-erasures", "models/applied-erasures")
MODELS: Final = StoredFormat("model", "models/*.model", header=rb"neurocache-gpt2 (\d{1,9}) ")
ACTIVE_MODEL: Final = StoredFormat("active-model", "models/active")
POLICY: Final = StoredFormat("policy", "policy.json", bytes_max=1 << 20)
EVICTION_WEIGHTS: Final = StoredFormat("eviction-weights", "eviction-weights", bytes_max=1 << 16)
TRAINING: Final = StoredFormat("training", "training.json")

# -- Purges and background checks

PURGES: Final = StoredFormat("purges", "purges", header=rb"NCPURGE(\d)")
PURGE_OUTBOX: Final = StoredFormat("purge-outbox", "purge-outbox/*")
SITE_CHANGES: Final = StoredFormat("site-changes", "site-changes", 2)
SITE_SETTINGS: Final = StoredFormat("site-settings", "site-settings", 2)

# -- Sites and origins

CHECKS: Final = StoredFormat("checks", "checks", 3)
ORIGIN_HEALTH: Final = StoredFormat("origin-health", "origin-health")
REVISION: Final = StoredFormat("revision", "config/revision")
REVISION_FILES: Final = StoredFormat("revision-file", "config/files/**")
IMPORT_RECORD: Final = StoredFormat("imported", "config/imported")
CANARY_PURGES: Final = StoredFormat("pending-purges", "config/pending-purges")


def list_formats() -> list[StoredFormat]:
    """Return all formats that this module declares."""
    return [value for value in globals().values() if isinstance(value, StoredFormat)]
