"""Cluster options: peer list syntax, derived defaults and validation."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from neuro.config import Config, load_config
from neuro.config.value_types import CONTROL_PLANE, PEERS, Peer
from neuro.errors import ConfigError, UnitError
from neuro.util.units import Address
from tests.config.flags import make_flags

if TYPE_CHECKING:
    from pathlib import Path

THREE = "1=10.0.0.1:7001,2=10.0.0.2:7002/9002,3=db.example:7003"


def load(directory: Path, **flags: str) -> Config:
    given = make_flags(**flags)
    return load_config(given, {}, directory=directory).config


def errors_of(directory: Path, **flags: str) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        load(directory, **flags)
    return sorted(fault.split(": ")[1] for fault in caught.value.faults)


def test_peers_are_read_and_written_back() -> None:
    peers = PEERS.parse(THREE)
    assert peers == (
        Peer(1, Address("10.0.0.1", 7001), Address("10.0.0.1", 3001)),
        Peer(2, Address("10.0.0.2", 7002), Address("10.0.0.2", 9002)),
        Peer(3, Address("db.example", 7003), Address("db.example", 3003)),
    )
    assert PEERS.parse(PEERS.format(peers)) == peers
    assert PEERS.parse("2=[::1]:2,1=a:1") == PEERS.parse("1=a:1,2=[::1]:2")


@pytest.mark.parametrize(
    "text",
    [
        *("", "1", "1=", "1=host", "0=a:1", "01=a:1", "x=a:1", "1=a:1,", "1=a:1,1=b:2", "1=a:0"),
        *("1=a:1/0", "1=a:1/x", "1=a:70000", "1=a:1/70000", "1=a:1;2=b:2"),
    ],
)
def test_invalid_peer_list_is_rejected(text: str) -> None:
    with pytest.raises(UnitError):
        PEERS.parse(text)


def test_standalone_node_is_a_cluster_of_one_on_loopback(tmp_path: Path) -> None:
    cluster = load(tmp_path, id="4").cluster
    assert cluster.enabled
    assert cluster.peers is None
    assert str(cluster.raft_bind) == "127.0.0.1:7004"
    assert str(cluster.client_bind) == "127.0.0.1:3004"
    assert cluster.transport == "tcp"


def test_member_listens_on_its_advertised_address(tmp_path: Path) -> None:
    cluster = load(tmp_path, id="2", peers=THREE, insecure="true").cluster
    assert str(cluster.raft_bind) == "10.0.0.2:7002"
    assert str(cluster.client_bind) == "10.0.0.2:9002"
    own = load(tmp_path, id="2", peers=THREE, raft_bind="127.0.0.1:1", client_bind="127.0.0.1:2")
    assert str(own.cluster.raft_bind) == "127.0.0.1:1"


def test_plaintext_is_allowed_on_loopback_only(tmp_path: Path) -> None:
    faults = errors_of(tmp_path, id="1", peers=THREE)
    assert faults == ["cluster.client_bind", "cluster.raft_bind"]
    for name in ("ca", "certificate", "key"):
        (tmp_path / name).touch(mode=0o600)
    files = {
        f"cluster__tls_{name}_file": str(tmp_path / name) for name in ("ca", "certificate", "key")
    }
    assert load(tmp_path, id="1", peers=THREE, **files).cluster.tls_key_file == tmp_path / "key"


def test_a_member_listens_on_a_numeric_address(tmp_path: Path) -> None:
    faults = errors_of(tmp_path, id="3", peers=THREE)
    assert faults == ["cluster.client_bind", "cluster.raft_bind"]


def test_certificates_come_in_threes_and_keys_are_private(tmp_path: Path) -> None:
    for name, mode in (("ca", 0o644), ("certificate", 0o644), ("key", 0o644)):
        (tmp_path / name).touch()
        (tmp_path / name).chmod(mode)
    files = {
        f"cluster__tls_{name}_file": str(tmp_path / name) for name in ("ca", "certificate", "key")
    }
    assert errors_of(tmp_path, **files) == ["cluster.tls_key_file"]
    (tmp_path / "key").chmod(0o600)
    load(tmp_path, **files)
    missing = errors_of(tmp_path, cluster__tls_ca_file=files["cluster__tls_ca_file"])
    assert missing == ["cluster.tls_certificate_file", "cluster.tls_key_file"]


def test_quic_needs_certificates(tmp_path: Path) -> None:
    assert errors_of(tmp_path, cluster__transport="quic") == ["cluster.transport"]


def test_initial_members_are_listed_and_joining_needs_a_peer(tmp_path: Path) -> None:
    assert errors_of(tmp_path, id="2", peers="1=127.0.0.1:1") == ["cluster.peers"]
    assert errors_of(tmp_path, join="true") == ["cluster.join"]
    assert load(tmp_path, id="2", peers="1=127.0.0.1:1", join="true").cluster.join


def test_cluster_options_are_ignored_without_the_kv_store(tmp_path: Path) -> None:
    assert not load(
        tmp_path, cluster__enabled="false", cluster__transport="quic", join="true"
    ).cluster.enabled


def test_control_plane_is_raft_or_an_etcd_url(tmp_path: Path) -> None:
    assert load(tmp_path).cluster.control_plane == ()
    assert load(tmp_path, cluster__control_plane="raft").cluster.control_plane == ()
    text = "etcd://127.0.0.1:2379,[::1]:2380"
    endpoints = load(tmp_path, cluster__control_plane=text).cluster.control_plane
    assert endpoints == (Address("127.0.0.1", 2379), Address("::1", 2380))
    assert CONTROL_PLANE.format(endpoints) == text
    assert CONTROL_PLANE.format(()) == "raft"


@pytest.mark.parametrize(
    "text",
    [
        *("", "etcd", "etcd://", "etcd://host", "etcd://host:0", "etcd://a:1,", "http://host:2379"),
        *("etcd://user:word@host:2379", "etcd://host:2379/path", "consul://host:8500"),
    ],
)
def test_invalid_control_plane_is_rejected_with_an_example(text: str) -> None:
    with pytest.raises(UnitError, match=r"etcd://10\.0\.0\.1:2379"):
        CONTROL_PLANE.parse(text)


def test_options_that_conflict_with_etcd_are_reported(tmp_path: Path) -> None:
    etcd = "etcd://127.0.0.1:2379"
    assert errors_of(
        tmp_path, cluster__control_plane=etcd, peers="1=127.0.0.1:7001", join="true"
    ) == [
        "cluster.join",
        "cluster.peers",
    ]
    assert errors_of(tmp_path, cluster__control_plane="etcd://10.0.0.1:2379") == [
        "cluster.control_plane"
    ]
    load(tmp_path, cluster__control_plane="etcd://10.0.0.1:2379", insecure="true")
    secret = tmp_path / "secret"
    secret.write_text("pass")
    secret.chmod(0o600)
    missing = "etcd.password_file"
    assert errors_of(tmp_path, cluster__control_plane=etcd, etcd__user="me") == [missing]
    load(tmp_path, cluster__control_plane=etcd, etcd__user="me", etcd__password_file=str(secret))
    secret.chmod(0o644)
    given = {"etcd__user": "me", "etcd__password_file": str(secret)}
    assert errors_of(tmp_path, cluster__control_plane=etcd, **given) == [missing]
    assert errors_of(
        tmp_path, cluster__control_plane=etcd, etcd__tls_certificate_file=str(secret)
    ) == [
        "etcd.tls_ca_file",
        "etcd.tls_key_file",
    ]
    everywhere = {"content_bind": "0.0.0.0:7501", "insecure": "true"}
    assert errors_of(tmp_path, cluster__control_plane=etcd, **everywhere) == [
        "sharing.content_bind"
    ]
    assert errors_of(
        tmp_path, cluster__control_plane=etcd, raft_bind="0.0.0.0:7001", **everywhere
    ) == ["cluster.raft_bind", "sharing.content_bind"]
