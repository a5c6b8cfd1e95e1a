"""A Debian container that boots systemd, for tests of the installed service. Requires root."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.support.node_process import wait_until
from tests.support.repository import ROOT

_SUITE = "bookworm"
_PACKAGES = "systemd,curl"
_ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root", "LC_ALL": "C.UTF-8"}
# Without systemd on the host, nspawn does not give each container a cgroup of its own.
_BOOT = """
for cgroup; do mkdir -p "$cgroup"; echo $$ >"$cgroup/cgroup.procs"; done
exec systemd-nspawn --quiet --boot --register=no --keep-unit --console=pipe --link-journal=no \
    --system-call-filter='landlock_create_ruleset landlock_add_rule landlock_restrict_self' \
    --directory "$0"
"""


class SystemdHost:
    """A container in the new directory `root`."""

    def __init__(self, root: Path, address: str) -> None:
        script = f"source packaging/clean_root.sh; create_clean_root {_SUITE} {_PACKAGES}"
        subprocess.run(["bash", "-ec", script], cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
        clean_root = ROOT / f"build/out/roots/{_SUITE}-{_PACKAGES}"
        subprocess.run(["cp", "-a", clean_root, root], check=True)
        self.root, self.address = root, address
        self._init_pid = 0

    @contextlib.contextmanager
    def booted(self) -> Iterator[None]:
        """Boot in the caller's network namespace. Leaving the block kills all processes at once."""
        cgroups = [mount / f"neurocache-{os.getpid()}-{self.root.name}" for mount in _hierarchies()]
        command = ["sh", "-ec", _BOOT, str(self.root), *map(str, cgroups)]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, env=_ENVIRONMENT) as nspawn:
            try:
                wait_until(lambda: self._find_init(nspawn), "systemd starts")
                yield
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(self._init_pid or nspawn.pid, signal.SIGKILL)
                nspawn.wait()
                self._init_pid = 0
                subprocess.run(["find", *cgroups, "-type", "d", "-delete"], check=False)

    def _find_init(self, nspawn: subprocess.Popen[bytes]) -> bool:
        assert nspawn.poll() is None, "the container did not boot"
        for child in Path(f"/proc/{nspawn.pid}/task/{nspawn.pid}/children").read_text().split():
            with contextlib.suppress(OSError):
                if Path(f"/proc/{child}/comm").read_text() == "systemd\n":
                    self._init_pid = int(child)
                    return Path("/proc", child, "root", "run/systemd/private").exists()
        return False

    def run(self, script: str) -> str:
        """Run shell commands as root, assert that they succeed, and return their output."""
        result = self.try_run(script)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}{self.read_log()}"
        return result.stdout

    def try_run(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run shell commands as root."""
        command = ["nsenter", "--all", f"--target={self._init_pid}", "sh", "-ec", script]
        return subprocess.run(
            command, env=_ENVIRONMENT, capture_output=True, text=True, check=False
        )

    def read_log(self) -> str:
        """Return the service's journal."""
        return self.try_run("journalctl --unit neurocache --output cat").stdout

    def read_property(self, name: str) -> str:
        """Return a property of the service, such as `MainPID`."""
        return self.run(f"systemctl show --value --property {name} neurocache").strip()


def _hierarchies() -> list[Path]:
    """Return the mount points of the cgroup hierarchies in which systemd tracks processes."""
    mounts = map(str.split, Path("/proc/mounts").read_text().splitlines())
    return [
        Path(path)
        for _, path, kind, options, *_ in mounts
        if kind == "cgroup2" or "name=systemd" in options
    ]
