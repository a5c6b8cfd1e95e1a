"""How a node starts its control plane on etcd, and what it reports. No etcd is running."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import ssl
from pathlib import Path
from typing import Any

import pytest

from neuro.cluster.backends.etcd.client import EtcdAccess, EtcdClient
from neuro.cluster.backends.etcd.replicated_log import EtcdLog
from neuro.cluster.lifecycle import etcd_control_plane
from neuro.cluster.lifecycle.etcd_control_plane import EtcdControlPlane
from neuro.cluster.pki import ca
from neuro.cluster.pki.cert_renewal import renew
from neuro.cluster.pki.peer_tls_contexts import CertificateWatch, watch_certificates
from neuro.cluster.pki.revocation_list import revoke_file
from neuro.errors import StartError
from neuro.kvstore.mtls.certificates import make_client_context
from tests.cluster.lifecycle.member_configs import (
    is_served,
    issue_files,
    make_config,
    make_tls_flags,
)
from tests.support.certificate_files import write
from tests.support.ports import reserve_port


def make_plane(directory: Path, **flags: str) -> EtcdControlPlane:
    endpoint = f"etcd://127.0.0.1:{reserve_port()}"
    return EtcdControlPlane(make_config(directory, cluster__control_plane=endpoint, **flags))


async def test_node_starts_without_etcd_and_reports_the_state_of_its_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def make_log(*arguments: Any, **options: Any) -> EtcdLog:
        logs.append(EtcdLog(*arguments, **options))
        return logs[-1]

    def report() -> tuple[object, ...]:
        described = plane.describe()
        return plane.find_faults(), described["following"], described["writable"]

    logs: list[EtcdLog] = []
    monkeypatch.setattr(etcd_control_plane, "EtcdLog", make_log)
    plane = make_plane(tmp_path)
    assert (plane.find_faults(), plane.describe()) == (["etcd_unreachable"], {"kind": "etcd"})
    async with plane:
        assert report() == (["etcd_unreachable"], False, True)
        logs[0].last_error = ""
        assert report() == ([], True, True)
        logs[0].write_error = "no space"
        assert report() == (["etcd_read_only"], True, False)


async def test_kv_port_rejects_a_revoked_certificate(tmp_path: Path) -> None:
    files = issue_files(tmp_path / "tls")
    revoked = ca.issue_client(tmp_path / "tls", "former")
    revoke_file(tmp_path / "tls", revoked.certificate)
    async with make_plane(tmp_path, **make_tls_flags(files)) as plane:
        watched = [row["file"] for row in plane.describe_certificates()]
        assert watched == [str(files.ca), str(files.certificate)]
        assert await is_served(plane.client_address, files)
        assert not await is_served(plane.client_address, revoked)


async def test_cluster_port_presents_a_renewed_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def make_watch(*arguments: Any) -> CertificateWatch:
        watches.append(watch_certificates(*arguments))
        return watches[-1]

    watches: list[CertificateWatch] = []
    monkeypatch.setattr(etcd_control_plane, "watch_certificates", make_watch)
    files = issue_files(tmp_path / "tls")
    port = reserve_port()
    flags = {"raft_bind": f"127.0.0.1:{port}", "cluster__transport": "tcp"}
    async with make_plane(tmp_path, **flags, **make_tls_flags(files)):
        renew(tmp_path / "tls")
        watches[0].reload_if_changed()
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=make_client_context(files))
        with contextlib.closing(writer):
            presented = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
    assert presented == ssl.PEM_cert_to_DER_cert(files.certificate.read_text())


async def test_etcd_client_gets_the_ca_and_the_password(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def make_client(access: EtcdAccess) -> EtcdClient:
        accesses.append(access)
        return EtcdClient(access)

    accesses: list[EtcdAccess] = []
    monkeypatch.setattr(etcd_control_plane, "EtcdClient", make_client)
    ca_file = str(ca.init_ca(tmp_path / "tls"))
    password_file = str(write(tmp_path / "password", b"a-password"))
    flags = {"etcd__user": "cdn", "etcd__password_file": password_file}
    async with make_plane(tmp_path, etcd__tls_ca_file=ca_file, **flags) as plane:
        assert [row["file"] for row in plane.describe_certificates()] == [ca_file]
    for access in accesses:
        assert access.tls is not None
        assert len(access.tls.get_ca_certs()) == 1
        assert access.user == "cdn"
        assert access.password


@pytest.mark.parametrize("section", ["cluster", "etcd"])
async def test_unusable_key_prevents_the_start(tmp_path: Path, section: str) -> None:
    files = issue_files(tmp_path / "tls")
    plane = make_plane(tmp_path, **make_tls_flags(files, section))
    write(files.key, b"damaged")
    with pytest.raises(StartError):
        async with plane:
            pass


@pytest.mark.parametrize("section", ["cluster", "etcd"])
async def test_key_that_the_user_may_not_read_is_named_with_a_fix(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, section: str
) -> None:
    files = issue_files(tmp_path / "tls")
    plane = make_plane(tmp_path, **make_tls_flags(files, section))
    real_open = Path.open

    def open_file(path: Path, *arguments: Any, **options: Any) -> Any:
        if path == files.key:  # Permissions would not stop root.
            raise PermissionError(errno.EACCES, "Permission denied")
        return real_open(path, *arguments, **options)

    monkeypatch.setattr(Path, "open", open_file)
    with pytest.raises(StartError, match=f"cannot read `{files.key}`") as raised:
        async with plane:
            pass
    assert "chown" in raised.value.hint
