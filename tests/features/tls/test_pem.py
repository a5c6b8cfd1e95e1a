"""Tests of loading certificates from PEM files, and of the errors and warnings."""

from __future__ import annotations

import base64
import cProfile
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from neuro.cli.main import main
from neuro.config.file_snapshot import BundledFiles
from neuro.errors import ConfigError
from neuro.features.tls import pem, pem_index
from neuro.features.tls.pem import CertificateReader, read_certificates
from tests.support.certificate_files import P256, Issued, issue, make_chain, write

ROOT = issue("Root", is_authority=True)
MIDDLE = issue("Middle", ROOT, is_authority=True)
SERVER = issue("a.example", MIDDLE, names=("a.example", "*.A.example", "192.0.2.7"))


def fault_of(*paths: Path) -> str:
    with pytest.raises(ConfigError) as caught:
        read_certificates(paths)
    assert len(caught.value.faults) == 1, caught.value.faults
    return caught.value.faults[0]


def chain_of(text: bytes) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates(text)


def test_a_certificate_and_its_key_are_served_with_the_chain_in_order(tmp_path: Path) -> None:
    # The root is superfluous, and the order is wrong: both are common.
    chain = write(tmp_path / "chain.pem", ROOT.pem, MIDDLE.pem, SERVER.pem)
    key = write(tmp_path / "a.key", SERVER.key_pem())
    (found,) = read_certificates([chain, key])
    assert found.served.names == ("a.example", "*.a.example", "192.0.2.7")
    assert chain_of(found.served.chain_pem) == [SERVER.certificate, MIDDLE.certificate]
    assert found.remarks == ()
    assert b"PRIVATE" not in repr(found).encode()


def test_one_file_may_hold_both(tmp_path: Path) -> None:
    both = write(tmp_path / "both.pem", SERVER.key_pem(), SERVER.pem, MIDDLE.pem)
    assert read_certificates([both])[0].title == "a.example"


def test_every_certificate_of_an_intermediate_is_served_in_file_order(tmp_path: Path) -> None:
    expired = issue("Middle", ROOT, is_authority=True, key=MIDDLE.key, days=-1)
    cross_signed = issue("Root", issue("Old", is_authority=True), is_authority=True, key=ROOT.key)
    sent = (SERVER, expired, MIDDLE, cross_signed)
    write(tmp_path / "a.pem", ROOT.pem, *(each.pem for each in sent), SERVER.key_pem())
    other = issue("b.example", MIDDLE, names=("b.example",))
    write(tmp_path / "b.pem", other.pem, MIDDLE.pem, ROOT.pem, other.key_pem())
    first, second = read_certificates([tmp_path])
    assert chain_of(first.served.chain_pem) == [each.certificate for each in sent]
    assert chain_of(second.served.chain_pem) == [other.certificate, MIDDLE.certificate]


def test_a_directory_of_certbot_gives_each_name_once_with_its_chain(tmp_path: Path) -> None:
    other = issue("b.example", MIDDLE, names=("b.example",))
    for name, server in (("a.example", SERVER), ("b.example", other)):
        folder = tmp_path / "live" / name
        write(folder / "README", b"what the files are")
        write(folder / "cert.pem", server.pem)
        write(folder / "chain.pem", MIDDLE.pem)
        write(folder / "fullchain.pem", server.pem, MIDDLE.pem)
        write(folder / "privkey.pem", server.key_pem())
    found = read_certificates([tmp_path / "live"])
    assert [each.title for each in found] == ["a.example", "b.example"]
    assert all(len(chain_of(each.served.chain_pem)) == 2 for each in found)


def test_of_two_certificates_for_one_key_the_newer_is_served(tmp_path: Path) -> None:
    renewed = issue("a.example", MIDDLE, names=("a.example",), days=200, key=SERVER.key)
    write(tmp_path / "a.pem", renewed.pem, MIDDLE.pem)
    write(tmp_path / "b.pem", SERVER.pem, MIDDLE.pem, SERVER.key_pem())
    (found,) = read_certificates([tmp_path])
    assert found.not_after == renewed.certificate.not_valid_after_utc


def test_one_key_may_be_that_of_several_hosts(tmp_path: Path) -> None:
    first = issue("a", names=("a.test",))
    second = issue("b", names=("b.test",), days=100, key=first.key)
    file = write(tmp_path / "all.pem", first.pem, second.pem, first.key_pem())
    assert [each.served.names for each in read_certificates([file])] == [("a.test",), ("b.test",)]


@pytest.mark.parametrize("server", [SERVER, issue("c.example", names=("c.example",))])
def test_mismatched_key_is_reported_with_both_paths(tmp_path: Path, server: Issued) -> None:
    certificate = write(tmp_path / "a.pem", b"# first line\n", server.pem)
    key = write(tmp_path / "b.key", issue("b").key_pem())
    text = fault_of(certificate, key)
    assert f"{certificate}:2" in text and f"{key}:1" in text and "does not match" in text


def test_unreadable_file_is_reported_with_a_fix(tmp_path: Path) -> None:
    key = write(tmp_path / "a.key", SERVER.key_pem())
    certificate = write(tmp_path / "a.pem", SERVER.pem, MIDDLE.pem)
    assert "No such file" in fault_of(tmp_path / "gone.pem", key)
    assert "no private key matches this certificate" in fault_of(certificate)
    assert "no certificate matches this private key" in fault_of(key)
    assert "no server certificate found in" in fault_of(write(tmp_path / "no" / "x.txt").parent)
    locked = write(tmp_path / "locked.key", SERVER.key_pem(b"secret"))
    assert "openssl pkey -in" in fault_of(certificate, locked)
    der = write(tmp_path / "a.der", SERVER.certificate.public_bytes(Encoding.DER))
    assert "-inform der" in fault_of(der, key)
    cut = write(tmp_path / "cut.pem", SERVER.pem[:-30])
    assert "-----END CERTIFICATE-----` is missing" in fault_of(cut, key)
    damaged = write(tmp_path / "bad.pem", SERVER.pem.replace(b"MII", b"AAA", 1))
    assert f"{damaged}:1" in fault_of(damaged, key)
    weak = issue("w.example", key=rsa.generate_private_key(65_537, 1_024))
    assert "too weak" in fault_of(write(tmp_path / "weak.pem", weak.pem, weak.key_pem()))


def test_certificate_that_clients_will_reject_is_served_with_a_warning(tmp_path: Path) -> None:
    def remarks_of(*parts: bytes, mode: int = 0o600) -> str:
        (found,) = read_certificates([write(tmp_path / "x.pem", *parts, mode=mode)])
        return "\n".join(found.remarks)

    assert "fullchain.pem" in remarks_of(SERVER.pem, SERVER.key_pem())
    old = issue("o.example", MIDDLE, names=("o.example",), days=-3)
    assert "expired on" in remarks_of(old.pem, MIDDLE.pem, old.key_pem())
    nameless = issue("n.example", MIDDLE)
    assert "subjectAltName" in remarks_of(nameless.pem, MIDDLE.pem, nameless.key_pem())
    assert "chmod 600" in remarks_of(SERVER.pem, MIDDLE.pem, SERVER.key_pem(), mode=0o644)


def test_a_reader_parses_only_new_certificates_and_still_finds_errors(tmp_path: Path) -> None:
    reader, other = CertificateReader(), issue("b.example", MIDDLE, names=("b.example",))
    write(tmp_path / "a.pem", SERVER.pem, MIDDLE.pem, SERVER.key_pem())
    first = reader.read([tmp_path])
    write(tmp_path / "b.pem", other.pem, other.key_pem())
    assert reader.read([tmp_path]) == [*first, read_certificates([tmp_path])[1]]
    assert reader.parsed_count == 2
    write(tmp_path / "b.pem", other.pem)
    with pytest.raises(ConfigError, match=r"b\.pem:1`: no private key matches"):
        reader.read([tmp_path])


def test_the_index_replaces_parsing_unless_it_is_damaged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pem, "INDEX_CERTIFICATES_MIN", 1)
    index, other = tmp_path / "index", issue("b.example", MIDDLE, names=("b.example",), days=-1)
    sec1 = other.key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    write(tmp_path / "a.pem", SERVER.pem, MIDDLE.pem, SERVER.key_pem())
    write(tmp_path / "b.pem", other.pem.replace(b"\n", b"\r\n"), sec1)

    def count_parsed() -> int:
        reader = CertificateReader(index)
        assert reader.read([tmp_path]) == read_certificates([tmp_path])
        return reader.parsed_count

    assert [count_parsed(), count_parsed()] == [2, 1]  # `b.pem` is not in canonical form.
    assert SERVER.key_pem().splitlines()[1] not in index.read_bytes()
    index.write_bytes(index.read_bytes().replace(b"a.example", b"x.example"))
    assert [count_parsed(), count_parsed()] == [2, 1]
    write(tmp_path / "a.pem", SERVER.pem, MIDDLE.pem, other.key_pem())
    with pytest.raises(ConfigError, match="no private key matches"):
        CertificateReader(index).read([tmp_path])


def test_a_malformed_index_with_a_valid_checksum_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pem, "INDEX_CERTIFICATES_MIN", 1)
    index = tmp_path / "index"
    write(tmp_path / "a.pem", SERVER.pem, MIDDLE.pem, SERVER.key_pem())
    expected = CertificateReader(index).read([tmp_path])
    rows = pem_index.read_index(index)

    def check() -> None:
        assert CertificateReader(index).read([tmp_path]) == expected
        assert pem_index.read_index(index) == rows

    for change in (
        lambda _: 7,
        lambda row: (*row, 7),
        lambda row: (7,) * len(row),
        lambda row: ((7,), *row[1:]),
    ):
        changed: dict[bytes, Any] = {digest: change(row) for digest, row in rows.items()}
        pem_index.write_index(index, changed)
        check()
    for packed in (b"", b"\xc1", b"\x07", b"\x81\x80\x07", b"\x80\x80"):
        index.write_bytes(pem_index._compute_checksum(packed) + packed)
        check()


def test_an_issuer_with_the_right_name_and_another_key_is_not_sent(tmp_path: Path) -> None:
    namesake = issue("Middle", ROOT, is_authority=True)
    file = write(tmp_path / "a.pem", SERVER.pem, namesake.pem, SERVER.key_pem())
    assert read_certificates([file])[0].served.chain_pem == SERVER.pem


def test_bundled_files_are_read_like_a_directory(tmp_path: Path) -> None:
    other = issue("b.example", MIDDLE, names=("b.example",))
    files = {
        f"{tmp_path}/a/fullchain.pem": SERVER.pem + MIDDLE.pem,
        f"{tmp_path}/a/privkey.pem": SERVER.key_pem(),
        f"{tmp_path}/b.pem": other.pem + other.key_pem(),
        f"{tmp_path}/README": b"not PEM",
    }
    bundled = read_certificates([BundledFiles(str(tmp_path), files)])
    for name, data in files.items():
        write(Path(name), data)
    assert bundled == read_certificates([tmp_path])


@pytest.mark.slow
def test_twice_the_certificates_are_twice_the_work(tmp_path: Path) -> None:
    def count_calls(count: int) -> int:
        for number in range(count):  # one key for all, and two issuers of which each has a copy
            issuer = (MIDDLE, ROOT)[2 * number // count]
            server = issue("s", issuer, names=(f"s{number}.test",), key=SERVER.key)
            write(tmp_path / f"{number:03}.pem", server.pem, issuer.pem, SERVER.key_pem())
        with cProfile.Profile() as profile:
            assert len(read_certificates([tmp_path])) == count
        return sum(each.callcount for each in profile.getstats())

    assert 2.05 * count_calls(60) > count_calls(120)


@pytest.mark.slow
def test_an_rsa_key_is_rejected_whichever_of_its_numbers_is_corrupt(tmp_path: Path) -> None:
    key = rsa.generate_private_key(65_537, 2_048)
    certificate = write(tmp_path / "a.pem", issue("a", names=("a.test",), key=key).pem)
    der = key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())

    def write_key(data: bytes) -> Path:
        text = b"-----BEGIN PRIVATE KEY-----\n%b-----END PRIVATE KEY-----\n"
        return write(tmp_path / "a.key", text % base64.encodebytes(data))

    assert read_certificates([certificate, write_key(der)])
    own = key.private_numbers()
    for number in (own.p, own.q, own.d, own.dmp1, own.dmq1, own.iqmp):
        damaged = der.replace(number.to_bytes(256)[-64:], (number ^ 2).to_bytes(256)[-64:])
        assert "cannot parse" in fault_of(certificate, write_key(damaged))


NAME = "-addext subjectAltName=DNS:a.example"


@pytest.mark.needs("openssl")
@pytest.mark.parametrize(
    ("options", "error"),
    [
        ((f"rsa:2048 {NAME} -addext keyUsage=keyEncipherment",), "key usage"),
        ((f"{P256} {NAME} -addext keyUsage=keyAgreement",), "key usage"),
        ((f"{P256} {NAME} -addext extendedKeyUsage=clientAuth",), "purpose"),
        ((f"{P256} {NAME} -addext 1.2.3.4=critical,ASN1:NULL",), "critical extension"),
        ((f"ec -pkeyopt ec_paramgen_curve:brainpoolP256r1 {NAME}",), "not supported"),
        ((f"ec -pkeyopt ec_paramgen_curve:sect283k1 {NAME}",), "not supported"),
        ((f"rsa-pss -pkeyopt rsa_keygen_bits:2048 {NAME}",), "not supported"),
        ((P256, f"{P256} {NAME} -sha1"), "too weak"),
        ((P256, "rsa:1024", f"{P256} {NAME}"), "too weak"),
        ((f"{P256} {NAME} -addext nsComment={'a' * 110_000}",), "excessive message size"),
    ],
    ids=lambda each: str(each)[:100],
)
def test_certificate_whose_handshakes_fail_is_rejected_on_reload_and_by_validate(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], options: tuple[str, ...], error: str
) -> None:
    good, reader = write(tmp_path / "good.pem", SERVER.pem, SERVER.key_pem()), CertificateReader()
    reader.read([good])
    _, chain, key = make_chain(tmp_path, *options)
    for _ in range(2):  # A rejected certificate does not become a known one.
        with pytest.raises(ConfigError, match=error):
            reader.read([good, chain, key])
    assert main(["config", "validate", "--tls", str(good)]) == 0
    assert main(["config", "validate", "--tls", f"{chain},{key}"]) == 2
    assert error in capsys.readouterr().err
