"""Runs a test in a network namespace whose IPv6 sockets do not accept IPv4 by default."""

import subprocess
import sys
from pathlib import Path


def run_with_bindv6only(test: str, tmp_path: Path) -> None:
    """Assert that the test with this pytest ID passes. Needs root and `ip`."""
    script = 'ip link set lo up && echo 1 >/proc/sys/net/ipv6/bindv6only && exec "$@"'
    command = [sys.executable, "-m", "pytest", f"--basetemp={tmp_path}/inner", test]
    done = subprocess.run(
        ["unshare", "--net", "sh", "-c", script, "sh", *command],
        capture_output=True,
        text=True,
        check=False,
    )
    assert "1 passed" in done.stdout, done.stdout + done.stderr
