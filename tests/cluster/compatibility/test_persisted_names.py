"""Names that are stored on disk, kept in the Raft log or sent to other nodes.

Identifiers may be renamed, but these bytes must stay: rolling upgrades and existing data
directories depend on them.
"""

from __future__ import annotations

import base64
import json
import pkgutil
import shutil
from pathlib import Path
from typing import Any

import msgpack
import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from neuro.cluster.backends.etcd.key_layout import Head
from neuro.cluster.coordination.call_codec import decode, encode
from neuro.cluster.join.join_protocol import encode_request
from neuro.cluster.join.join_token import derive_token_id
from neuro.cluster.join.token_registry import TokenRecord, TokenRegistry
from neuro.config import load_config
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.features.learning.train.model_sync import KnownModel
from neuro.features.rollout import state_machine
from neuro.features.rollout.revision_store import RevisionStore
from neuro.kvstore.log.member_identity_file import Identity
from neuro.server.edge_settings import make_edge_settings
from tests.support.repository import ROOT

CONSTANTS = {
    # Headers between peers
    "edge.peers.node_requests:PEER_HEADER": b"NeuroCache-Peer",
    "edge.peers.node_requests:DOWNLOAD_PATH": b"/object-version",
    "edge.peers.node_requests:ACCESS_LOG_PATH": b"/access-log",
    "engine.http.caching:RULE_FIELD": b"neurocache-control",
    # Join protocol
    "cluster.join.join_protocol:RESPONSE_CONTEXT": b"neurocache join response\x00",
    "cluster.join.join_token:PREFIX": "nc1_",
    # Keys in the Raft log
    "cluster.join.managed_ca:CA_ENTRY": "join/ca",
    "cluster.join.join_server:TOKENS_ENTRY": "join/tokens",
    "features.tls.acme_challenges:PREFIX": "acme-challenge/",
    "features.tls.acme_challenges:_HTTP": "acme-challenge/http/",
    "cluster.pki.key_list:FILE_SUFFIX": ".accepted-keys",
    "cluster.metadata.owners:DASHBOARD_LOGINS.prefix": "dashboard-logins",
    "cluster.metadata.owners:GENERATION.prefix": "generation",
    "features.tls.session_tickets:_GENERATION_NAME": "tickets-generation",
    "features.tls.acme_challenges:_TLS": "acme-challenge/tls/",
    "features.tls.session_tickets:_NAME": "tickets",
    "features.rollout.revision_store:_PARTS": "config/part/",
    "features.learning.train.model_sync:_KNOWN": "models/catalog/",
    "features.learning.counts.erasure:_NAME": "models/erased-prefixes/",
    "features.learning.train.gpt_task:_NAME": "models/training",
    "features.learning.train.gpt_task:_TRAINER": "models/trainer",
    # Files in the data directory
    "edge.api.session_store:DIRECTORY_NAME": "sessions",
    "config.data_files:ORIGIN_HEALTH.pattern": "origin-health",
    "config.data_files:CANARY_PURGES.pattern": "config/pending-purges",
    "features.purge.outbox:DIRECTORY_NAME": "purge-outbox",
    "config.data_files:TRAINING.pattern": "training.json",
    "config.data_files:POLICY.pattern": "policy.json",
    "config.data_files:POLICY.tag": "neurocache-policy-1",
    "config.data_files:STATISTICS.pattern": "requests.sqlite",
    "server.auth_token_loader:TOKEN_NAME": "token",
    "cluster.lifecycle.raft_control_plane:DIRECTORY_NAME": "raft",
    "config.sections.https:LOCAL_CA_FILE": "https/ca/ca.pem",
    "cluster.system.local_table:DIRECTORY_NAME": "https/secrets",
    "kvstore.log.member_identity_file:NAME": "identity.json",
    "kvstore.log.member_identity_file:COPY_NAME": "identity-copy.json",
    "config.data_files:MEMBERS.pattern": "members.json",
    "config.data_files:IMPORT_RECORD.pattern": "config/imported",
    "config.revision:DIRECTORY_NAME": "config",
    "config.data_files:REVISION.pattern": "config/revision",
    "config.cache_sizing:ARENA_FILE_NAME": "arena",
    "config.data_files:SITE_IDS.pattern": "site-ids.json",
    "features.purge.log:PURGE_LOG_NAME": "purges",
    "engine.settings:MODELS_DIRECTORY_NAME": "models",
    "cli.setup.join:_REDEEMED_FILE_NAME": "join-token-id",
    "config.data_files:DIRECTORY.pattern": "format",
    # Format names
    "config.data_files:DIRECTORY.tag": "neurocache-data-2",
    "features.learning.gpt.model_file:_TAG": b"neurocache-gpt2",
}
JOIN_FIELDS = {
    "cluster/join/join_server.py": (
        *(
            "op",
            "inspect",
            "redeem",
            "renew",
            "raft",
            "client",
            "certificate",
            "observed_host",
        ),
        *("node", "replaces", "members", "options", "error", "hint"),
        *("token_id", "ttl_s", "endpoint", "ca_hash", "expires_at_s", "revoked"),
    ),
    "cluster/join/join_protocol.py": ("now_s", "error", "hint"),
    "cluster/join/join_service.py": ("cluster.name", "cluster.transport"),
}


class MemoryStore:
    """Records what is written to the cluster's system table."""

    def __init__(self) -> None:
        self.values: dict[str, bytes] = {}

    def find(self, name: str) -> tuple[int, bytes]:
        return 1, self.values.get(name, b"")

    def items(self, prefix: str) -> dict[str, bytes]:
        return {name: data for name, data in self.values.items() if name.startswith(prefix)}

    async def put(self, name: str, data: bytes) -> None:
        self.values[name] = data

    async def swap(self, name: str, data: bytes, _version: int) -> None:
        self.values[name] = data


@pytest.mark.parametrize("name", CONSTANTS)
def test_persisted_constant_is_unchanged(name: str) -> None:
    assert pkgutil.resolve_name(f"neuro.{name}") == CONSTANTS[name]


def test_rules_digests_are_unchanged(tmp_path: Path) -> None:
    shutil.copy(Path(__file__).with_name("every_site_key.toml"), tmp_path / "neurocache.toml")
    (tmp_path / "error.html").write_text("<h1>Unavailable</h1>")
    sites = make_edge_settings(load_config({}, {}, directory=tmp_path).config, "node").sites
    digests = [digest_rules(site, site.rules) for site in sites if site.rules]
    assert digests == [b"b314ce14da5b294e", b"b593a5ccce33487b"]


def test_site_without_rules_has_an_empty_digest(tmp_path: Path) -> None:
    config = load_config({"--origin": "http://127.0.0.1:9"}, {}, directory=tmp_path).config
    (site,) = make_edge_settings(config, "node").sites
    assert digest_rules(site, config.sites[0]) == b""


async def test_rollout_state_round_trips_with_its_stored_keys() -> None:
    entry = {"number": 2, "digest": "d", "size_bytes": 3, "at_s": 4, "node": 5, "note": "n"}
    entry |= {"canary_s": 6, "before": 1, "purges_cache": True, "settings_digest": "f"}
    entry |= {"is_import": True, "was_active": True, "decision": "v"}
    entry |= {"is_edit": True, "patched": 1, "changed_ms": 7, "log_id": "l"}
    stored = msgpack.packb(
        {"entries": [entry], "stable": 1, "next": 2, "step": "canary", "canary_node": 3}
        | {"former_files": [[1, "f", True]]}
    )
    store: Any = MemoryStore()
    store.values["config/state"] = stored
    version, state = RevisionStore(store).read()
    store.values.clear()
    await RevisionStore(store).swap(version, state)
    assert store.values == {"config/state": stored}
    assert (state_machine.CHECK, state_machine.CANARY) == ("check", "canary")


def test_node_report_round_trips_with_its_keys() -> None:
    report: dict[str, Any] = {
        "revision": 1,
        "apply_error": "b",
        "candidate": 2,
        "candidate_error": "f",
    }
    report |= {"replay": [["a", "b", 1, 2, "c"]], "overrides": ["o"], "before": [3, 1]}
    report |= {"canary_elapsed_s": 5, "samples": [["site", [3, 2, 1], [6, 5, 4]]]}
    assert encode(decode(state_machine.Report, msgpack.packb(report))) == msgpack.packb(report)


def test_join_token_record_is_unchanged() -> None:
    record = TokenRegistry({"name": TokenRecord(1, 2, "key", 3, "address")}, 4)
    assert record.to_bytes() == (
        b'{"known":{"name":{"expires_at_s":1,"replaces":2,"key":"key","node":3,'
        b'"address":"address"}},"last_node":4}'
    )
    extended = record.to_bytes().replace(b'"key":', b'"unknown":false,"key":')
    assert TokenRegistry.from_bytes(extended) == record


def test_member_identity_keys_are_unchanged() -> None:
    assert list(Identity.__dataclass_fields__) == [
        "cluster_id",
        "node",
        "disk_id",
        "incarnation",
        "is_complete",
        "is_voteless",
        "vote_floor",
    ]


def test_etcd_root_record_is_unchanged() -> None:
    assert Head("id", 1, 2, 3, 4, 5, "d").to_bytes() == (
        b'{"identity": "id", "version": 1, "generation": 2, "revision": 3, "writer": 4, '
        b'"piece_count": 5, "digest": "d"}'
    )


def test_model_record_keys_are_unchanged() -> None:
    assert KnownModel._fields == ("name", "created_s", "size_bytes", "report")


def test_join_request_is_unchanged() -> None:
    key, secret = ec.derive_private_key(7, ec.SECP256R1()), bytes(range(16))
    request = encode_request({"op": "inspect"}, key, secret)
    body, signature, _ = map(base64.b64decode, request[1:].split(b"."))
    assert request.startswith(b"K")
    assert list(json.loads(body)) == ["op", "key", "nonce", "token_id"]
    prefix = b"neurocache join request\0"
    key.public_key().verify(signature, prefix + body, ec.ECDSA(hashes.SHA256()))
    assert derive_token_id(secret) == (
        "f6d9d5cbf636d70504e38afad191d4127930cbae169fce12cf4ac712e549e31a"
    )


@pytest.mark.parametrize("file", JOIN_FIELDS)
def test_join_server_still_uses_its_message_fields(file: str) -> None:
    source = (ROOT / "neuro" / file).read_text()
    assert [name for name in JOIN_FIELDS[file] if f'"{name}"' not in source] == []
