"""A CA that another tool created yields certificates that verify, or a clear error."""

from __future__ import annotations

import subprocess
from typing import TYPE_CHECKING

import pytest

from neuro.cli.main import main
from tests.support.certificate_files import issue, write

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.needs("openssl")
P256 = "-newkey ec -pkeyopt ec_paramgen_curve:P-256"


def openssl(directory: Path, arguments: str) -> None:
    subprocess.run(["openssl", *arguments.split()], cwd=directory, check=True)


def create_ca(directory: Path, options: str) -> None:
    openssl(directory, f"req -x509 -nodes -keyout ca.key -out ca.pem -subj /CN=ca {options}")


def issue_renew_and_verify(directory: Path) -> None:
    assert main(["ctl", "ca", "issue", str(directory), "--node", "1"]) == 0
    openssl(directory, "verify -CAfile ca.pem node-1.pem")
    write(directory / "before.crt", (directory / "node-1.pem").read_bytes())
    assert main(["ctl", "ca", "renew", str(directory)]) == 0
    openssl(directory, "verify -CAfile ca.pem node-1.pem before.crt")


@pytest.mark.parametrize("key_id", ["ab" * 20, "none"])
def test_certificates_verify_with_any_subject_key_identifier(tmp_path: Path, key_id: str) -> None:
    extensions = f"-addext subjectKeyIdentifier={key_id} -addext authorityKeyIdentifier=none"
    create_ca(tmp_path, f"{P256} {extensions}")
    issue_renew_and_verify(tmp_path)


def test_intermediate_needs_its_root(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    root = issue("Root", is_authority=True)
    intermediate = issue("Intermediate", root, is_authority=True)
    write(tmp_path / "ca.key", intermediate.key_pem())
    write(tmp_path / "ca.pem", intermediate.pem)
    assert main(["ctl", "ca", "issue", str(tmp_path), "--node", "1"]) == 1
    assert "followed by its chain" in capsys.readouterr().err
    write(tmp_path / "ca.pem", intermediate.pem, root.pem)
    issue_renew_and_verify(tmp_path)
    assert (tmp_path / "ca.pem").read_bytes() == intermediate.pem + root.pem


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("-newkey rsa:2048", "expected an ECDSA key"),
        ("-newkey ec -pkeyopt ec_paramgen_curve:brainpoolP256r1", "unsupported key type"),
        ("-newkey ed25519", "expected an ECDSA key"),
        (f"{P256} -addext basicConstraints=CA:false", "would not verify"),
        (f"{P256} -addext nameConstraints=excluded;IP:10.0.0.0/255.0.0.0", "for IP addresses"),
        (f"{P256} -addext keyUsage=digitalSignature", "would not verify"),
        (f"{P256} -addext extendedKeyUsage=serverAuth", "would not verify"),
        (f"{P256} -addext nameConstraints=permitted;DNS:example.org", "would not verify"),
    ],
)
def test_unusable_ca_is_rejected(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], options: str, reason: str
) -> None:
    create_ca(tmp_path, options)
    assert main(["ctl", "ca", "issue", str(tmp_path), "--node", "1"]) == 1
    assert reason in capsys.readouterr().err
    assert {file.name for file in tmp_path.iterdir()} == {"ca.key", "ca.pem"}
