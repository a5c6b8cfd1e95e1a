"""When and where a member renews its certificate and registers its key."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography import x509

from neuro.cluster.join import cert_renewer
from neuro.cluster.join.cert_renewer import (
    POLL_S,
    ROTATION_RETRY_S,
    CertificateRenewer,
    is_due,
    renew_at,
)
from neuro.cluster.join.join_protocol import CLOCK_SKEW_S_MAX, decode_request, encode_response
from neuro.cluster.join.join_token import JoinError, hash_ca
from neuro.cluster.join.key_list_sync import KeyListSync
from neuro.cluster.pki import ca
from neuro.cluster.pki.cert_renewal import replace_certificates
from neuro.cluster.pki.revocation_list import read_certificate
from neuro.kvstore.mtls.trust_store import has_signed
from neuro.raft import Configuration
from tests.cluster.fake_driver import list_events, make_address, make_endpoint
from tests.cluster.join.simulated_cluster import (
    SimulatedCluster,
    change_dates,
    describe_key,
    write_certificates,
)

pytestmark = pytest.mark.virtual_time

FAILED = "member certificate renewal failed"
MOMENT_S = 0.01


async def start_renewer(cluster: SimulatedCluster, source: str = "") -> KeyListSync:
    """Run the renewer of member 2 for its first check."""
    member = cluster.second
    keys = KeyListSync(member.files, member.trust, member.driver, member.transport)
    keys.source = source
    await cluster.run(CertificateRenewer(member.files, member.driver, keys, member.reload).run)
    await asyncio.sleep(MOMENT_S)
    return keys


async def make_due(cluster: SimulatedCluster) -> x509.Certificate:
    """Give member 2 a certificate that is about to expire."""
    await cluster.first.ca.import_ca()
    old = change_dates(cluster.second.certificate, cluster.first_ca[1], -80, 10)
    write_certificates(cluster.second.files.certificate, old)
    cluster.second.reload()
    return old


async def rotate(cluster: SimulatedCluster) -> None:
    await cluster.list_keys()
    await cluster.first.ca.rotate(())
    for member in (cluster.first, cluster.third):
        member.trust.accept_keys(cluster.key_list)


def reject_at(cluster: SimulatedCluster, node: int) -> None:
    async def reject(line: bytes) -> bytes:
        return encode_response(line, {"error": f"no from {node}", "hint": ""}, *cluster.first_ca)

    cluster.responders[make_endpoint(node)] = reject


def skew_clock_of(cluster: SimulatedCluster, node: int) -> None:
    """Make each response of a member arrive when the local clock is far ahead."""
    member = cluster.members[node]

    async def respond(line: bytes) -> bytes:
        request = decode_request(line)
        assert request is not None
        response = await member.server.respond(line, request, "")
        cluster.now_s += CLOCK_SKEW_S_MAX
        return response

    cluster.responders[member.endpoint] = respond


def test_certificate_is_due_before_it_begins_and_in_its_last_third() -> None:
    certificate, _ = ca.make_ca("test", days=89)  # With the backdating, it is valid for 90 days.
    begin = certificate.not_valid_before_utc
    second = timedelta(seconds=1)
    two_thirds = begin + timedelta(days=60)
    times = [begin - second, begin, two_thirds - second, two_thirds]
    assert [is_due(certificate, now) for now in times] == [True, False, False, True]


async def test_listed_member_with_a_fresh_certificate_sends_nothing(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    keys = await start_renewer(cluster)
    keys.install(cluster.key_list)
    await asyncio.sleep(2 * POLL_S)
    assert cluster.requests == []


@pytest.mark.parametrize(("down", "signer"), [((), 1), ((1,), 3), ((1, 3), 2)])
async def test_due_certificate_is_renewed_by_another_member_if_any_responds(
    cluster: SimulatedCluster, down: tuple[int, ...], signer: int
) -> None:
    old = await make_due(cluster)
    cluster.down.update(map(make_endpoint, down))
    await start_renewer(cluster)
    assert cluster.list_recipients("renew") == [signer]
    assert cluster.second.loaded.not_valid_after_utc > old.not_valid_after_utc


async def test_member_without_a_configuration_renews_at_its_seeds(
    cluster: SimulatedCluster,
) -> None:
    await make_due(cluster)
    cluster.second.driver.set_configuration(Configuration())
    cluster.second.driver.seeds = {1: "", 3: make_address(3)}
    await start_renewer(cluster)
    assert cluster.list_recipients("renew") == [3]


async def test_rejection_by_one_member_does_not_keep_the_next_from_signing(
    cluster: SimulatedCluster,
) -> None:
    old = await make_due(cluster)
    reject_at(cluster, 1)
    await start_renewer(cluster)
    assert cluster.list_recipients("renew") == [1, 3]
    assert cluster.second.loaded != old


async def test_rejected_member_does_not_sign_for_itself_and_backs_off(
    cluster: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    old = await make_due(cluster)
    reject_at(cluster, 1)
    cluster.down.add(make_endpoint(3))
    await start_renewer(cluster)
    await asyncio.sleep((2 + 4) * POLL_S)
    assert cluster.list_recipients("renew") == [1, 1, 1]
    assert {event["reason"] for event in list_events(caplog, FAILED)} == {"no from 1"}
    assert cluster.second.certificate == old


async def test_member_with_a_wrong_clock_keeps_its_certificate(cluster: SimulatedCluster) -> None:
    old = await make_due(cluster)
    skew_clock_of(cluster, 1)
    with pytest.raises(JoinError, match="clock is 1h ahead"):
        await renew_at(make_endpoint(1), cluster.second.files)
    assert cluster.second.certificate == old


async def test_renewal_extends_the_ca_certificate_and_keeps_the_others_in_its_file(
    cluster: SimulatedCluster,
) -> None:
    await cluster.first.ca.import_ca()
    certificate, key = cluster.first_ca
    other, _ = ca.make_ca("other")
    file = cluster.second.files.ca
    later = change_dates(certificate, key, -1, ca.CA_DAYS + 1)
    same = change_dates(certificate, key, -2, ca.CA_DAYS - 1)
    for before, after in ((later, later), (same, certificate)):
        write_certificates(file, before, other)
        await renew_at(make_endpoint(1), cluster.second.files)
        assert x509.load_pem_x509_certificates(file.read_bytes()) == [after, other]


async def test_new_list_makes_a_member_follow_the_rotation_at_once(
    cluster: SimulatedCluster,
) -> None:
    await rotate(cluster)
    keys = await start_renewer(cluster, source=make_endpoint(3))
    keys.install(cluster.key_list)
    await asyncio.sleep(MOMENT_S)
    new_ca = cluster.first.ca.require().certificate
    assert cluster.list_recipients("renew") == [2]
    assert read_certificate(cluster.second.files.ca) == new_ca
    assert has_signed(new_ca, cluster.second.loaded)


async def test_rotation_is_retried_without_backoff_and_first_at_the_source_of_the_list(
    cluster: SimulatedCluster,
) -> None:
    await rotate(cluster)
    cluster.down.update(map(make_endpoint, (1, 2, 3)))
    keys = await start_renewer(cluster, source=make_endpoint(3))
    keys.install(cluster.key_list)
    await asyncio.sleep(2.5 * ROTATION_RETRY_S)
    cluster.down = {make_endpoint(2)}
    await asyncio.sleep(ROTATION_RETRY_S)
    assert cluster.list_recipients("renew") == [3]


async def test_replaced_ca_cannot_sign_the_renewal_after_a_rotation(
    cluster: SimulatedCluster,
) -> None:
    await cluster.list_keys()
    cluster.third.driver.is_lagging = True
    await rotate(cluster)
    with pytest.raises(JoinError, match="not signed by the cluster's CA"):
        await renew_at(make_endpoint(3), cluster.second.files, cluster.key_list.ca_hash)


async def test_rotation_ignores_the_clock_and_replaces_the_ca_file_last(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def record(file: Path, *certificates: x509.Certificate) -> None:
        written.append(file)
        replace_certificates(file, *certificates)

    written: list[Path] = []
    files = cluster.second.files
    write_certificates(files.ca, change_dates(*cluster.first_ca, -1, 100), ca.make_ca("other")[0])
    await rotate(cluster)
    skew_clock_of(cluster, 1)
    monkeypatch.setattr(cert_renewer, "replace_certificates", record)
    await renew_at(make_endpoint(1), files, cluster.key_list.ca_hash)
    assert written == [files.certificate, files.ca]
    (trusted,) = x509.load_pem_x509_certificates(files.ca.read_bytes())
    assert hash_ca(trusted) == cluster.key_list.ca_hash


@pytest.mark.parametrize("is_removed", [False, True])
async def test_unlisted_member_registers_its_key_unless_it_was_removed(
    cluster: SimulatedCluster, *, is_removed: bool
) -> None:
    await cluster.list_keys(1)
    cluster.second.driver.node.is_removed = is_removed
    keys = await start_renewer(cluster)
    keys.install(cluster.key_list)
    await asyncio.sleep(MOMENT_S)
    expected = None if is_removed else describe_key(cluster.second.key)
    assert cluster.key_list.find_node(2) == expected
