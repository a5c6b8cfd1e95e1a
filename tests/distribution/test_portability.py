"""The same single binary works on Debian 11, 12 and 13, in root directories without Python."""

from __future__ import annotations

import shutil
import ssl
import subprocess
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
from curl_cffi import CurlHttpVersion, requests

from tests.features.images.samples import PHOTO, SITE, decode
from tests.support.certificate_files import issue, write
from tests.support.node_process import DEADLINE_S, served
from tests.support.program import find_single_binary
from tests.support.repository import ROOT

pytestmark = [
    pytest.mark.release,
    pytest.mark.root,
    pytest.mark.needs("debootstrap"),
    pytest.mark.needs("micromamba"),
]

# Runs a command in a root that also has the current directory, and trusts only the test's CA.
ENTER = """
mount --bind "$0" "$0"
mount --rbind /dev "$0/dev"
mount -t proc proc "$0/proc"
mount -t tmpfs none "$0/tmp"
mkdir -p "$0$PWD"
mount --bind . "$0$PWD"
mount --bind ca.pem "$0/etc/ssl/certs/ca-certificates.crt"
exec chroot "$0" env -i HOME="$PWD" "$@"
"""


@pytest.fixture(scope="module", params=["bullseye", "bookworm", "trixie"])
def root(request: pytest.FixtureRequest) -> Path:
    script = f"source packaging/clean_root.sh; create_clean_root {request.param}"
    subprocess.run(["bash", "-ec", script], cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
    directory = ROOT / f"build/out/roots/{request.param}"
    assert not list(directory.glob("usr/bin/python*"))
    return directory


class Files(SimpleHTTPRequestHandler):
    def end_headers(self) -> None:
        self.send_header("Cache-Control", "max-age=600")
        super().end_headers()


@pytest.fixture
def origin(tmp_path: Path) -> Iterator[str]:
    authority = issue("CA", is_authority=True)
    leaf = issue("server", authority, names=("127.0.0.1",))
    write(tmp_path / "ca.pem", authority.pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(write(tmp_path / "tls/server.pem", leaf.pem, leaf.key_pem()))
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Files, directory=str(tmp_path))) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"https://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_binary_serves_all_protocols_and_converts_an_image(
    root: Path, origin: str, tmp_path: Path
) -> None:
    program = str(shutil.copy(find_single_binary(), tmp_path))
    site = SITE.format(host="*", origin=origin, wait="50s", timeout="50s")
    config = write(tmp_path / "config.toml", site.encode())
    arguments = ("--config", str(config), "--tls", str(tmp_path / "tls"))
    launcher = ("unshare", "--mount", "sh", "-ec", ENTER, str(root))
    options: dict[str, Any] = {"verify": str(tmp_path / "ca.pem"), "timeout": DEADLINE_S}
    with served(
        tmp_path, *arguments, memory="128MiB", launcher=launcher, program=[program]
    ) as node:
        for requested, used in (
            (CurlHttpVersion.V1_1, CurlHttpVersion.V1_1),
            (CurlHttpVersion.V2_0, CurlHttpVersion.V2_0),
            (CurlHttpVersion.V3ONLY, CurlHttpVersion.V3),
        ):
            write(tmp_path / used.name, used.name.encode())
            response = requests.get(
                f"https://{node.edge}/{used.name}", http_version=requested, **options
            )
            assert (response.http_version, response.text) == (used, used.name)
        write(tmp_path / "uploads/a.jpg", PHOTO)
        image = requests.get(
            f"https://{node.edge}/uploads/a.jpg?width=100",
            headers={"Accept": "image/avif"},
            **options,
        )
        assert decode(image.content) == ("AVIF", 100, 67)


def test_binary_runs_a_cluster_and_trains_a_model(root: Path) -> None:
    command = [str(ROOT / "packaging/try_file.sh"), root.name]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "predict model train" in result.stdout
