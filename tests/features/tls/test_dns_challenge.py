"""DNS-01 through a hook and through a provider, with Pebble as the CA and BIND as name server."""

from __future__ import annotations

import contextlib
import subprocess
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from neuro.cli.main import main
from neuro.config.sections.acme_dns import AcmeDnsConfig
from neuro.features.tls.acme_challenges import AcmeFailed
from neuro.features.tls.dns_challenge import publish_record
from neuro.util.units import Address
from tests.support.certificate_files import write
from tests.support.https import get, read_requested, write_config
from tests.support.node_process import SLOW_POLL_S, served, wait_until
from tests.support.pebble import PROGRAMS, running_pebble
from tests.support.ports import reserve_port

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.support.node_process import ServedNode

needs_servers = pytest.mark.needs(*PROGRAMS, "named", "nsupdate", "dig")
SECRET = "c2VjcmV0IG9mIHRoaXJ0eS10d28gYnl0ZXMgb3Igc28="
KEY = f"hmac-sha256:acme:{SECRET}"
APEX = """\
$TTL 60
@ SOA ns hostmaster 1 60 60 60 60
@ NS ns
ns A 127.0.0.1
"""
ZONE = f"""{APEX}\
* CNAME ns
_acme-challenge.private CNAME token.delegated
delegated TXT "challenges"
"""
HOOK = """\
#!/bin/sh
[ "$1" = present ] && verb=add || verb=delete
printf 'server 127.0.0.1 {port}\\nzone {zone}\\nupdate %s %s 60 TXT "%s"\\nsend\\n' \\
    $verb "$2" "$3" | nsupdate -y {key}
"""


def read_zone(port: int, zone: str = "example.org") -> str:
    command = ["dig", "@127.0.0.1", "-p", str(port), "+noall", "+answer", zone, "AXFR"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


@contextlib.contextmanager
def running_bind(directory: Path, port: int, zone: str, text: str) -> Iterator[None]:
    write(directory / "zone", text.encode())
    (directory / "named.conf").write_text(f"""
        options {{ directory "{directory}"; pid-file none; session-keyfile none; recursion no;
            dnssec-validation no; notify no; check-names primary ignore; allow-transfer {{ any; }};
            listen-on port {port} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }}; }};
        controls {{ }};
        key acme {{ algorithm hmac-sha256; secret "{SECRET}"; }};
        zone {zone} {{ type primary; file "zone"; allow-update {{ key acme; }}; }};
    """)
    command = ["named", "-g", "-n", "1", "-c", str(directory / "named.conf")]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as bind:
        try:
            wait_until(
                lambda: "SOA" in read_zone(port, zone), "BIND serves the zone", poll_s=SLOW_POLL_S
            )
            yield
        finally:
            bind.kill()


@contextlib.contextmanager
def running_servers(directory: Path, port: int, settings: str) -> Iterator[Path]:
    """Run BIND and a Pebble that cannot reach the node. Yield Pebble's root certificate."""
    server, closed = f"127.0.0.1:{port}", reserve_port()
    with (
        running_pebble(directory / "ca", http_port=closed, tls_port=closed, resolver=server) as ca,
        running_bind(directory, port, "example.org", ZONE),
    ):
        more = f'[acme_dns]\nname_servers = ["{server}"]\n{settings}'
        write_config(directory, ca, "acme", "*.example.org", "private.example.org", more=more)
        yield write(directory / "root.pem", ca.read_root())


def check_issuance(node: ServedNode, root: Path, port: int) -> None:
    failed = "certificate issuance failed"
    wait_until(lambda: len(node.find_all("certificate issued")) == 2 or node.find(failed), "orders")
    assert not node.find(failed)
    assert {method for _, method in read_requested(node)} == {"dns-01"}
    assert get(node.edge, "any.example.org", root, "/")[0] == 421
    assert read_zone(port).count("TXT") == ZONE.count("TXT")


def make_due_for_renewal(file: Path) -> bytes:
    """Replace a stored wildcard certificate with a self-signed one that is 80 of 90 days old."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name, pem = x509.Name.from_rfc4514_string("CN=old"), serialization.Encoding.PEM
    validity = now - timedelta(days=80), now + timedelta(days=10)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, *validity)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("*.example.org")]), critical=False)
        .sign(key, hashes.SHA256())
        .public_bytes(pem)
    )
    plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    file.write_bytes(key.private_bytes(pem, *plain) + certificate)
    return certificate


@needs_servers
def test_hook_obtains_a_wildcard_and_its_failure_keeps_the_certificate(tmp_path: Path) -> None:
    port, hook = reserve_port(), tmp_path / "hook"
    hook.write_text(HOOK.format(port=port, zone="example.org", key=KEY))
    hook.chmod(0o700)
    with running_servers(tmp_path, port, f'hook = "{hook}"') as root:
        with served(tmp_path, "--no-cluster") as node:
            check_issuance(node, root, port)
        (stored,) = (tmp_path / "data/https/secrets/certificate").rglob("_.example.org")
        old = write(tmp_path / "old.pem", make_due_for_renewal(stored))
        # A new account has no authorization that Pebble could reuse.
        for account in (tmp_path / "data/https/secrets/account").iterdir():
            account.unlink()
        hook.write_text("#!/bin/sh\necho 'token expired' >&2; exit 3\n")
        with served(tmp_path, "--no-cluster") as node:
            wait_until(lambda: node.find("certificate issuance failed"), "the renewal fails")
            alerts = str(node.get_json("/api/v1/status")[1]["alerts"])
            assert f"the hook `{hook} present` exited with status 3: token expired" in alerts
            assert get(node.edge, "any.example.org", old, "/")[0] == 421


@needs_servers
@pytest.mark.root  # Lexicon sends updates only to port 53.
def test_provider_obtains_a_wildcard_and_a_wrong_key_is_reported(tmp_path: Path) -> None:
    file = tmp_path / "dns.toml"
    file.write_text(f'auth_token = "{KEY}"\nddns_server = "127.0.0.1"')
    with running_servers(tmp_path, 53, f'provider = "ddns"\ncredentials_file = "{file}"') as root:
        with served(tmp_path, "--no-cluster") as node:
            check_issuance(node, root, 53)
        servers = (Address("127.0.0.1", 53),)
        config = AcmeDnsConfig(provider="ddns", credentials_file=file, name_servers=servers)
        for text, error in (
            (file.read_text().replace("c2Vj", "AAAA"), "`ddns` failed: PeerBadSignature"),
            ('token = "x"', "expected some of auth_token, ddns_server"),
        ):
            file.write_text(text)
            with pytest.raises(AcmeFailed, match=error), publish_record(config, "example.org", "v"):
                pass


@needs_servers
def test_record_that_does_not_appear_is_reported_before_validation(tmp_path: Path) -> None:
    port, hook = reserve_port(), write(tmp_path / "hook", b"#!/bin/sh\n")
    hook.chmod(0o700)
    servers = (Address("127.0.0.1", port),)
    config = AcmeDnsConfig(hook=hook, name_servers=servers, propagation_timeout_ms=0)
    with (
        running_servers(tmp_path, port, ""),
        pytest.raises(AcmeFailed, match="did not appear on 127.0.0.1"),
        publish_record(config, "example.org", "v"),
    ):
        pass


OWN_NAME, TARGET = "_acme-challenge.example.org.", "home.example.net."


@needs_servers
@pytest.mark.slow
@pytest.mark.parametrize(
    ("records", "other_zone", "writable_zone", "tried"),
    [
        (f"_acme-challenge CNAME {TARGET}", "example.net", "example.net", [TARGET]),
        ("_acme-challenge NS ns", OWN_NAME, OWN_NAME, [OWN_NAME]),
        (f"* CNAME {TARGET}", "example.net", "example.org", [OWN_NAME]),
        (f"* CNAME {TARGET}", "example.net", "example.net", [OWN_NAME, TARGET]),
        (
            f"* CNAME {TARGET}\n_acme-challenge CNAME {TARGET}",
            "example.net",
            "example.net",
            [TARGET],
        ),
    ],
)
def test_record_is_created_and_awaited_in_the_zone_that_has_it(
    tmp_path: Path, records: str, other_zone: str, writable_zone: str, tried: list[str]
) -> None:
    ports = {"example.org": reserve_port(), other_zone: reserve_port()}
    port, calls = ports[writable_zone], tmp_path / "calls"
    script = HOOK.format(port=port, zone=writable_zone, key=KEY)
    script = script.replace("\n", f'\n[ "$1" = present ] && echo "$2" >> {calls}\n', 1)
    config = AcmeDnsConfig(
        hook=write(tmp_path / "hook", script.encode(), mode=0o700),
        name_servers=tuple(Address("127.0.0.1", each) for each in ports.values()),
        propagation_timeout_ms=0,
    )
    with (
        running_bind(tmp_path / "own", ports["example.org"], "example.org", f"{APEX}{records}\n"),
        running_bind(tmp_path / "other", ports[other_zone], other_zone, APEX),
    ):
        with publish_record(config, "*.example.org", "v"):
            assert 'TXT\t"v"' in read_zone(port, writable_zone).replace(" ", "\t")
        assert "TXT" not in read_zone(port, writable_zone)
    assert calls.read_text().split() == tried


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ('provider = "clodflare"', "unsupported DNS provider"),
        ('provider = "route53"', "unsupported DNS provider"),
        ('provider = "cloudflare"', "require each other"),
        ('provider = "ddns"\ncredentials_file = "a"\nhook = "b"', "both set"),
    ],
)
def test_unusable_settings_are_rejected(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], settings: str, error: str
) -> None:
    file = write(tmp_path / "node.toml", f"[acme_dns]\n{settings}".encode())
    assert main(["config", "validate", str(file)]) != 0
    assert error in "".join(capsys.readouterr())
