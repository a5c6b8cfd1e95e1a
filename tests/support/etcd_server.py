"""Runs Debian's etcd for tests, with fault injection. All waits poll with a deadline."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

from tests.support.ports import reserve_port
from tests.support.programs import find_program

DEADLINE_S = 30.0
USER, PASSWORD = "neurocache", "example"
FAST_ELECTION = ("--heartbeat-interval", "20", "--election-timeout", "100")
"""etcd serves only after an election, which takes up to 1 s by default. A sole member cannot lose
its leadership, so a short timeout is safe on a busy host.
"""


class EtcdServer:
    """A single-member etcd cluster whose data survives restarts."""

    def __init__(
        self, directory: Path, *args: str, scheme: str = "http", host: str = "127.0.0.1"
    ) -> None:
        self._host = host
        self.port = reserve_port()
        self._peer_port = reserve_port()
        self._directory = directory
        self._scheme = scheme
        self._words = args
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def address(self) -> str:
        return f"{self._host}:{self.port}"

    @property
    def url(self) -> str:
        """The value for `cluster.control_plane`."""
        return f"etcd://{self.address}"

    @property
    def is_running(self) -> bool:
        return self._process is not None

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def start(self) -> None:
        """Start etcd and wait until it responds."""
        program = find_program("etcd")
        assert program is not None
        self._directory.mkdir(parents=True, exist_ok=True)
        client, peer = f"{self._scheme}://{self.address}", f"http://127.0.0.1:{self._peer_port}"
        with (self._directory / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [
                    *(program, "--name", "one", "--data-dir", str(self._directory / "data")),
                    *("--listen-client-urls", client, "--advertise-client-urls", client),
                    *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
                    *("--initial-cluster", f"one={peer}", "--unsafe-no-fsync", "--logger", "zap"),
                    *FAST_ELECTION,
                    *self._words,
                ],
                stdout=log,
                stderr=log,
            )
        deadline = time.monotonic() + DEADLINE_S
        while b"serving client traffic" not in self._new_log():
            assert self._process.poll() is None, self._new_log().decode()
            assert time.monotonic() < deadline, "etcd does not respond"
            time.sleep(0.02)

    def _new_log(self) -> bytes:
        """Return the log of the current process, which starts with its listeners."""
        text = (self._directory / "log").read_bytes()
        return text[max(0, text.rfind(b'"configuring peer listeners')) :]

    def pause(self) -> None:
        """Pause etcd and wait until it has stopped. On a busy host it may keep responding briefly."""
        assert self._process is not None
        self._signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self._process.pid, os.WSTOPPED)

    def resume(self) -> None:
        self._signal(signal.SIGCONT)

    def kill(self) -> None:
        """Kill etcd if it is running."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def save(self, place: Path) -> None:
        """Copy the data directory of the stopped member."""
        shutil.copytree(self._directory / "data", place)

    def restore(self, place: Path) -> None:
        """Restore a saved data directory, as from a backup."""
        shutil.rmtree(self._directory / "data")
        shutil.copytree(place, self._directory / "data")

    def _signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        self._process.send_signal(number)

    def control(self, *args: str) -> str:
        """Run `etcdctl` and return its output."""
        program = find_program("etcdctl")
        assert program is not None
        done = subprocess.run(
            [program, "--endpoints", self.address, *args],
            env={"ETCDCTL_API": "3"},
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def enable_authentication(self, *options: str) -> None:
        """Create `USER` as docs/guides/cluster/etcd.md does. `options` are those of `etcdctl`."""
        for command in (
            f"role add {USER}",
            f"role grant-permission {USER} --prefix=true readwrite /neurocache/",
            f"user add {USER}:{PASSWORD}",
            f"user grant-role {USER} {USER}",
            f"user add root:{PASSWORD}",
            "user grant-role root root",
            "auth enable",
        ):
            self.control(*options, *command.split())

    def revision(self) -> int:
        """Return the current revision."""
        status = json.loads(self.control("endpoint", "status", "--write-out", "json"))
        return int(status[0]["Status"]["header"]["revision"])

    def read_log_index(self) -> int:
        """Return the index of the last entry in etcd's own Raft log."""
        status = json.loads(self.control("endpoint", "status", "--write-out", "json"))
        return int(status[0]["Status"]["raftIndex"])


def enter_etcd(
    stack: contextlib.ExitStack | contextlib.AsyncExitStack,
    directory: Path,
    control_plane: str,
    *args: str,
    host: str = "127.0.0.1",
) -> EtcdServer | None:
    """Run etcd in a subdirectory until `stack` ends, unless `control_plane` is `raft`."""
    assert control_plane in ("raft", "etcd")
    if control_plane == "raft":
        return None
    etcd = EtcdServer(directory / "etcd", *args, host=host)
    stack.callback(etcd.kill)
    etcd.start()
    return etcd
