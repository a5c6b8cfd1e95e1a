"""Smoke test for a `neurocache` binary: proxy a real origin, get a cache hit and exit cleanly.

python packaging/smoke.py dist/neurocache
"""

from __future__ import annotations

import signal
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent / "demo"))
sys.path.append(str(Path(__file__).resolve().parent.parent))

import processes
import site_files
from tests.support.ports import reserve_ports

PATH = "/images/dawn-64k.png"


class SmokeError(Exception):
    """The program under test behaved unexpectedly."""


def smoke(program: str) -> str:
    """Run the smoke test on `program`, and return the Cache-Status header of the hit.

    Raises:
        SmokeError, processes.DemoError: The test failed.
    """
    version = subprocess.run([program, "--version"], check=True, capture_output=True, timeout=60)
    if b"neurocache" not in version.stdout.lower():
        raise SmokeError(f"`--version` printed {version.stdout!r}")
    edge, admin = reserve_ports(2)
    with tempfile.TemporaryDirectory() as directory, processes.running_origin(quiet=True) as origin:
        arguments = [
            f"--edge=127.0.0.1:{edge}",
            f"--admin=127.0.0.1:{admin}",
            f"--data={directory}",
            "--memory=32MiB",
            "--raft-bind=127.0.0.1:0",
            "--client-bind=127.0.0.1:0",
        ]
        with processes.running_node([program], origin, arguments) as node:
            processes.wait_until_responding(node, admin, "/readyz")
            first = processes.fetch(edge, PATH)
            second = processes.fetch(edge, PATH)
            check_responses(first, second)
            node.send_signal(signal.SIGTERM)
            status = node.wait(processes.STOP_DEADLINE_S)
        if status != 0:
            raise SmokeError(f"the node ended with status {status} after SIGTERM")
    return second.headers["Cache-Status"]


def check_responses(first: processes.Response, second: processes.Response) -> None:
    """Verify that `first` is a miss and `second` a hit, both with the origin's body.

    Raises:
        SmokeError: A response is not as expected.
    """
    expected = site_files.TARGET.joinpath(PATH.lstrip("/")).read_bytes()
    for name, response in (("first", first), ("second", second)):
        if response.status != 200 or response.body != expected:
            raise SmokeError(f"{name} answer: status {response.status}, {len(response.body)} bytes")
    if "; hit" in first.headers.get("Cache-Status", ""):
        raise SmokeError(f"the first response is a hit: {first.headers['Cache-Status']}")
    if "; hit" not in second.headers.get("Cache-Status", ""):
        raise SmokeError(f"the second response is not a hit: {second.headers.get('Cache-Status')}")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: smoke.py PROGRAM")
    try:
        print(f"smoke: ok, {smoke(sys.argv[1])}")
    except (SmokeError, processes.DemoError, subprocess.SubprocessError) as error:
        sys.exit(f"smoke: {error}")
