"""The node of a machine, started so that it outlives the command, and watched until it serves.

Owns the choice: systemd's unit, with a user of its own, where root sets up the machine's node; else
a process in a session of its own, of which the operator is told that no reboot brings it back.
"""

from __future__ import annotations

import ipaddress
import json
import os
import pwd
import subprocess
import time
from importlib import resources
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.cli.admin_client import fetch
from neuro.cli.local.delegation import list_records
from neuro.cli.machine.home import SYSTEM_FILE, write_file
from neuro.cli.messages import print_warnings
from neuro.config.load import load_values
from neuro.config.sections.dns import is_in_zone
from neuro.errors import AdminError, StartError
from neuro.testbed.process import ProcessId, program_environment, program_words, spawn

if TYPE_CHECKING:
    from collections.abc import Callable

Status = dict[str, Any]
UNIT: Final = "neurocache.service"
USER: Final = "neurocache"
STATE: Final = Path("/var/lib/neurocache")
"""Where the unit lets a node write."""
POLL_S: Final = 0.2
HTTPS_S: Final = 20.0
"""An order takes some seconds; what takes longer goes on without anybody looking."""
_NEEDED: Final = """\
  it needs DNS records that name only machines which have joined, with ports 80 and 443 open;
  it is ordered again by itself, and at once by each machine that joins"""
_PACKAGED: Final = "/usr/bin/neurocache"
_HIDDEN: Final = ("root", "home", "tmp")
"""Folders that the unit keeps from the node."""
_ANSWER_MS: Final = 3_000
_LAST_WORDS_BYTES: Final = 2_000


def has_systemd(file: Path) -> bool:
    """Whether the unit is what runs the node with this configuration."""
    return file == SYSTEM_FILE and os.geteuid() == 0 and Path("/run/systemd/system").is_dir()


def stop_idle_node(file: Path) -> None:
    """The Debian package starts a node without a site, which holds the ports."""
    if has_systemd(file) and file.exists() and _run("systemctl", "stop", UNIT) == 0:
        print(f"stopped {UNIT}, which had no site")


def let_group_read(file: Path, group: int) -> None:
    """It stays its owner's, and closed to all others."""
    os.chown(file, -1, group)
    file.chmod(0o640)


class Service:
    """The node of one configuration file."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self.values = load_values(file, {})
        self._log = self.values["node.data_dir"] / "node.log"
        self._process: ProcessId | None = None
        self.log_hint = f"journalctl -u {UNIT}" if has_systemd(file) else f"tail {self._log}"

    def start(self) -> None:
        """Unless it runs; says how.

        Raises:
            StartError: systemd does not start it.
        """
        if self.ask() is not None:
            print("the node runs already")
            return
        if has_systemd(self._file) and self._prepare_unit():
            for order in ("daemon-reload", f"enable {UNIT}", f"restart {UNIT}"):
                if _run("systemctl", *order.split()) != 0:
                    raise StartError(f"`systemctl {order}` failed", hint=self.log_hint)
            print(f"started {UNIT}, which starts again with the machine")
            return
        words = (*program_words(), "serve", "--config", str(self._file))
        place, self.log_hint = self._log.parent, f"tail {self._log}"
        self._process = spawn(
            words, directory=place, log=self._log, environment=program_environment()
        )
        print(f"started the node as process {self._process.pid}; it logs to {self._log}")
        remedy = f"have the machine run `neurocache serve --config {self._file}` when it starts"
        print_warnings([f"it outlives your session, but no reboot: {remedy}"])

    def ask(self) -> Status | None:
        """The status document; None while nobody gives it."""
        try:
            _, body = fetch(self.values["admin.bind"], "/api/v1/status", timeout_ms=_ANSWER_MS)
            status: Status = json.loads(body)
            return status if status["id"] == str(self.values["node.id"]) else None
        except (AdminError, ValueError, KeyError, TypeError):
            return None

    def wait_for(self, is_meant: Callable[[Status], object], seconds: float) -> Status | None:
        """The first status that is so; None after so long.

        Raises:
            StartError: the node has ended, with its last words.
        """
        deadline_s = time.monotonic() + seconds
        while time.monotonic() < deadline_s:
            if (status := self.ask()) is not None and is_meant(status):
                return status
            if self._process is not None and not self._process.is_running():
                last = self._log.read_bytes()[-_LAST_WORDS_BYTES:].decode(errors="replace")
                raise StartError(
                    f"the node has ended; its last words:\n{last.rstrip()}",
                    hint=f"mend it in `{self._file}`, and give the same command again",
                )
            time.sleep(POLL_S)
        return None

    def tell_of_zone(self, removed: int = 0) -> None:
        """What the parent zone has to say from now on, where the nodes answer for one.

        Args:
            removed: a node that has just left the group; the name server may not know that yet.
        """

        def is_settled(status: Status) -> bool:
            return not status["dns"] or status["dns"]["is_listening"] or status["dns"]["error"]

        status = self.wait_for(is_settled, HTTPS_S)
        if status is None or not (dns := status["dns"]):
            return
        dns["nodes"] = [node for node in dns["nodes"] if node["node"] != removed]
        print(
            f"open port 53, UDP and TCP; the zone above {dns['zone']} needs these, and no others:"
        )
        print("".join(f"  {line}\n" for line in list_records(dns)), end="")
        print_warnings([dns["error"]] if dns["error"] else [])
        own = (node for node in dns["nodes"] if node["node"] == self.values["node.id"])
        for host in (host for node in own for host in node["addresses"]):
            if not ipaddress.ip_address(host).is_global:
                fix = "for the world, set `dns.addresses` in its file and start the node again"
                print_warnings([f"the zone names this machine by the private {host}: {fix}"])

    def tell_of_https(self, host: str) -> None:
        """For each name of an ACME server's: that it has a certificate, or why not."""

        def list_names(status: Status | None) -> list[dict[str, Any]]:
            return (status and status["https"]["acme"]) or []

        def is_settled(status: Status) -> bool:
            return all(each["has_certificate"] or each["reason"] for each in list_names(status))

        status = self.wait_for(is_settled, HTTPS_S) or self.ask()
        zone = status["dns"]["zone"] if status and status["dns"] else None
        for each in list_names(status):
            record = f"be a CNAME to {zone}" if zone else f"name {host}"
            note = "" if is_in_zone(each["name"], zone) else f"; its DNS record may {record}"
            if each["has_certificate"]:
                print(f"https://{each['name']} is served here{note}")
            else:
                reason = each["reason"] or "it is ordered"
                print(f"https://{each['name']} has no certificate yet: {reason}\n{_NEEDED}")

    def _prepare_unit(self) -> bool:
        """Makes user and unit where the package has not; False: that user could not run it."""
        data_dir: Path = self.values["node.data_dir"]
        _run("useradd", "--system", "--home-dir", str(STATE), "--shell", "/bin/false", USER)
        try:
            user = pwd.getpwnam(USER)
        except KeyError:
            return False
        program = program_words()
        is_hidden = Path(program[0]).parts[1] in _HIDDEN
        as_user = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": (), "cwd": "/"}
        if is_hidden or not data_dir.is_relative_to(STATE) or _run(*program, "-V", **as_user) != 0:
            needs = f"a program that `{USER}` may run, as in /usr/local/bin, and data in {STATE}"
            print_warnings([f"{UNIT} needs {needs}"])
            return False
        self._file.parent.chmod(0o755)  # whatever root's umask is
        if (first := self.values["cluster.initial_config"]) is not None:
            let_group_read(first, user.pw_gid)
        os.chown(STATE, user.pw_uid, user.pw_gid)
        # Never by a link: who has taken the node over may have put one there.
        _run("chown", "-hR", f"{user.pw_uid}:{user.pw_gid}", str(data_dir))
        if _run("systemctl", "cat", UNIT) != 0:
            text = resources.files(__package__).joinpath(UNIT).read_text(encoding="utf-8")
            text = text.replace(_PACKAGED, " ".join(program))
            write_file(Path("/etc/systemd/system", UNIT), text.encode(), 0o644)
            print(f"wrote /etc/systemd/system/{UNIT}")
        return True


def _run(*words: str, **how: Any) -> int:
    """The exit code of a program of the system; not 0 where there is none."""
    try:
        environment = program_environment()
        ran = subprocess.run(words, env=environment, capture_output=True, check=False, **how)  # noqa: S603
    except OSError:
        return 1
    return ran.returncode
