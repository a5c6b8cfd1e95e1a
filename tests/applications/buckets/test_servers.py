"""The single binary in front of real S3 servers, and signatures compared with botocore's."""

from __future__ import annotations

import contextlib
import random
import socket
import subprocess
from datetime import UTC, datetime
from typing import TYPE_CHECKING
from unittest import mock

import botocore.auth
import botocore.awsrequest
import botocore.config
import botocore.credentials
import botocore.session
import botocore.utils
import pytest

from neuro.abi import calls
from neuro.abi.records import Bucket
from tests.applications.buckets.checks import (
    BucketChecks,
    BucketSite,
    EscapeChecks,
    open_site,
    write_config,
    write_credentials,
)
from tests.applications.buckets.stand_in import KEY_ID, SECRET
from tests.support.node_process import clean_environment, served, wait_until
from tests.support.ports import reserve_ports
from tests.support.program import find_single_binary
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.slow

_ENVIRONMENT = {
    "PATH": f"{ROOT}/build/out/programs/buckets/bin:{clean_environment()['PATH']}",
    "GARAGE_CONFIG_FILE": "garage.toml",
    "MINIO_ROOT_USER": KEY_ID,
    "MINIO_ROOT_PASSWORD": SECRET,
    "MINIO_SITE_REGION": "us-east-1",
    "MINIO_BROWSER": "off",
    "MINIO_UPDATE": "off",
}
_GARAGE = """
metadata_dir = "meta"
data_dir = "objects"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:{rpc_port}"
rpc_secret = "{secret}"
s3_api = {{ s3_region = "us-east-1", api_bind_addr = "127.0.0.1:{port}" }}
"""


@contextlib.contextmanager
def run_server(directory: Path, command: str) -> Iterator[str]:
    """Run an S3 server that accepts the test key, and yield its URL."""
    port, rpc_port = reserve_ports(2)
    environment = _ENVIRONMENT | {"HOME": str(directory)}

    def garage(arguments: str) -> str:
        return subprocess.check_output(
            ["garage", *arguments.split()], cwd=directory, env=environment, text=True
        )

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    (directory / "objects").mkdir()
    (directory / "garage.toml").write_text(
        _GARAGE.format(port=port, rpc_port=rpc_port, secret=SECRET)
    )
    with subprocess.Popen(
        command.format(port=port).split(), cwd=directory, env=environment
    ) as process:
        try:
            wait_until(listens, "the S3 server listens")
            if command.startswith("garage"):
                garage(f"layout assign -z a -c 1G {garage('node id -q')[:16]}")
                garage("layout apply --version 1")
                garage(f"key import --yes {KEY_ID} {SECRET}")
                garage(f"key allow --create-bucket {KEY_ID}")
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


@pytest.fixture(scope="class")
def site(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[BucketSite]:
    directory = tmp_path_factory.mktemp("bucket")
    with run_server(directory, request.cls.command) as url:
        client = botocore.session.get_session().create_client(
            "s3",
            "us-east-1",
            endpoint_url=url,
            aws_access_key_id=KEY_ID,
            aws_secret_access_key=SECRET,
            config=botocore.config.Config(request_checksum_calculation="when_required", proxies={}),
        )

        def put(path: str, body: bytes, cache_control: str) -> None:
            bucket, _, key = path.partition("/")
            client.put_object(
                Bucket=bucket,
                Key=key,
                Body=body,
                CacheControl=cache_control,
                Metadata={"owner": "PRIVATE"},
            )

        with contextlib.closing(client):
            client.create_bucket(Bucket="site")
            client.create_bucket(Bucket="other")
            with open_site(directory, url, put, [str(find_single_binary())]) as opened:
                yield opened


class SignatureChecks(BucketChecks):
    """Further checks for servers that verify signatures."""

    def test_wrong_secret_is_a_bad_gateway(self, site: BucketSite, tmp_path: Path) -> None:
        write_credentials(tmp_path / "credentials", secret="wrong")
        config = str(write_config(tmp_path, site.url))
        with served(tmp_path, "--config", config, program=[str(find_single_binary())]) as node:
            assert BucketSite(node, tmp_path, site.url, site.put).get("/www/").status == 502

    @pytest.mark.parametrize(
        ("credentials", "keys", "expected"),
        [
            ({}, 'name = "site"', "accepts signed requests"),
            ({"key_id": "GK" + "3" * 24}, 'name = "site"', "unknown access key ID"),
            ({"secret": "wrong"}, 'name = "site"', "wrong secret access key"),
            ({}, 'name = "site"\nregion = "eu-west-1"', "wrong region"),
            ({}, 'name = "missing"', "the bucket does not exist"),
        ],
    )
    def test_doctor_names_the_cause(
        self,
        site: BucketSite,
        tmp_path: Path,
        credentials: dict[str, str],
        keys: str,
        expected: str,
    ) -> None:
        write_credentials(tmp_path / "credentials", **credentials)
        config = str(write_config(tmp_path, site.url, keys))
        command = [str(find_single_binary()), "doctor", "--config", config]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert expected in done.stdout


class TestGarage(SignatureChecks):
    command = "garage server"


class TestMinio(SignatureChecks):
    command = "minio server objects --address 127.0.0.1:{port}"


class TestRclone(EscapeChecks):
    """rclone resolves `..` in a signed path."""

    command = f"rclone serve s3 objects --addr 127.0.0.1:{{port}} --auth-key {KEY_ID},{SECRET}"


def test_signatures_of_random_keys_equal_those_of_botocore() -> None:
    rng = random.Random(2)
    for _ in range(5_000):
        key = "".join(rng.choices("ab/ +%&=?#~*()!'ü日😀;:@,._-", k=rng.randint(1, 30)))
        method, name, token = (
            rng.choice(each) for each in (("GET", "HEAD"), ("", "site"), ("", "to/ken="))
        )
        secret, now_s = rng.randbytes(rng.randint(1, 50)).hex(), rng.randrange(1 << 32)
        bucket = Bucket("s3.test:3900", name, "", "auto", "", "", KEY_ID, secret, token)
        head = calls.sign_s3_request(bucket, method.encode(), key.encode(), b"", now_s)

        path = botocore.utils.percent_encode(f"/{name}/{key}" if name else f"/{key}", safe="/~")
        expected = botocore.awsrequest.AWSRequest(method, f"http://s3.test:3900{path}")
        credentials = botocore.credentials.Credentials(KEY_ID, secret, token or None)
        now = datetime.fromtimestamp(now_s, UTC)
        with mock.patch("botocore.auth.get_current_datetime", return_value=now):
            botocore.auth.S3SigV4Auth(credentials, "s3", "auto").add_auth(expected)
        lines = {f"{header.lower()}: {value}" for header, value in expected.headers.items()}
        assert set(head.decode().split("\r\n")) == {
            f"{method} {path} HTTP/1.1",
            "host: s3.test:3900",
            *lines,
            "",
        }
