"""Every command of the KV store and of the metadata has a feature version."""

from __future__ import annotations

from neuro.cluster.metadata import commands as metadata_commands
from neuro.kvstore.replica.feature_versions import FIRST_VERSIONS, HEAD_BYTES, VERSION
from neuro.kvstore.state_machine import commands as key_commands

OF_VERSION_1 = {
    *(key_commands.make_payload(key_commands.Op(number))[:HEAD_BYTES] for number in range(1, 13)),
    *(
        metadata_commands.make_command(metadata_commands.Op(number), 1, 1)[:HEAD_BYTES]
        for number in (1, 3, 4, 5, 6, 8, 9, 10)
    ),
}


def test_every_command_that_version_1_does_not_know_says_since_when() -> None:
    keys = (key_commands.make_payload(op) for op in key_commands.Op)
    metadata = (metadata_commands.make_command(op, 1, 1) for op in metadata_commands.Op)
    heads = {payload[:HEAD_BYTES] for payload in (*keys, *metadata)}
    assert heads - OF_VERSION_1 == set(FIRST_VERSIONS)
    assert all(1 < version <= VERSION for version in FIRST_VERSIONS.values())
