"""Starting the host's node as a long-running service, and waiting until it is ready.

If root sets up the system-wide configuration, the node runs as a systemd unit under a dedicated
user. Otherwise it runs as a detached process, with a warning that it does not survive a reboot.
If root starts that process, `node.user` makes it unprivileged.
"""

from __future__ import annotations

import ipaddress
import os
import pwd
import stat
import subprocess
import time
from importlib import resources
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import admin_endpoints
from neuro.cli.admin_client import connect_local_node
from neuro.cli.error_output import print_warnings
from neuro.cli.setup.install_layout import write_file
from neuro.cli.setup.service_user import configure_user, give_data_to
from neuro.config.load import load_values
from neuro.config.sections.dns import is_in_zone
from neuro.errors import AdminError, StartError
from neuro.testbed.detached_processes import ProcessId, program_environment, spawn
from neuro.util.config_paths import SYSTEM_FILE
from neuro.util.deadlines import scale_deadline
from neuro.util.own_command import program_command

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cli.node_status import Status
    from neuro.features.tls.status import AcmeOrder
    from neuro.telemetry.schemas.kv_stats import Store

UNIT: Final = "neurocache.service"
USER: Final = "neurocache"
STATE: Final = Path("/var/lib/neurocache")
"""The directory that the unit makes writable for the node."""
POLL_S: Final = 0.2
HTTPS_S: Final = 20.0
"""How long to wait for ACME orders. Slower orders continue in the background."""
_ACME_REQUIREMENTS: Final = """\
  The name's DNS records must point only to nodes of this cluster, with ports 80 and 443 open.
  The order is retried automatically, and immediately whenever a node joins."""
_PACKAGED: Final = "/usr/bin/neurocache"
_HIDDEN: Final = ("root", "home", "tmp")
"""Top-level directories that the unit hides from the node."""
_TIMEOUT_MS: Final = scale_deadline(3_000)
_LOG_TAIL_BYTES: Final = 2_000


def has_systemd(file: Path) -> bool:
    """Whether the node with this configuration file is run by the systemd unit."""
    return file == SYSTEM_FILE and os.geteuid() == 0 and Path("/run/systemd/system").is_dir()


def stop_unit(file: Path) -> None:
    """Stop the node that systemd runs, which holds the ports. The Debian package starts one."""
    if has_systemd(file) and file.exists() and _run("systemctl", "stop", UNIT) == 0:
        print(f"stopped {UNIT}")


def let_group_read(file: Path, group: int) -> None:
    """Make a file readable by a Unix group and inaccessible to other users."""
    os.chown(file, -1, group)
    file.chmod(0o640)


class Service:
    """The node that runs with one configuration file."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self.values = load_values(file, {})
        self._log = self.values["node.data_dir"] / "node.log"
        self._process: ProcessId | None = None
        self.log_hint = f"journalctl -u {UNIT}" if has_systemd(file) else f"tail {self._log}"

    def start(self) -> None:
        """Start the node unless it is running, and print how it was started.

        Raises:
            StartError: A `systemctl` command failed.
        """
        if self.fetch_status() is not None:
            print("the node is already running")
            return
        if has_systemd(self._file) and self._prepare_unit():
            for action in ("daemon-reload", f"enable {UNIT}", f"restart {UNIT}"):
                if _run("systemctl", *action.split()) != 0:
                    raise StartError(f"`systemctl {action}` failed", hint=self.log_hint)
            print(f"started {UNIT} and enabled it at boot")
            return
        if os.geteuid() == 0:
            configure_user(self._file, self.values, USER if self._prepare_user() else "nobody")
        command = (*program_command(), "serve", "--config", str(self._file))
        directory, self.log_hint = self._log.parent, f"tail {self._log}"
        self._process = spawn(
            command, directory=directory, log=self._log, environment=program_environment()
        )
        print(f"started the node as process {self._process.pid}, logging to {self._log}")
        print(f"to stop it, run `kill {self._process.pid}`")
        fix = f"run `neurocache serve --config {self._file}` at boot"
        print_warnings([f"no systemd unit was installed, so the node stops at a reboot; {fix}"])

    def fetch_status(self) -> Status | None:
        """Return the node's status document, or None if the node does not respond."""
        node = connect_local_node(self.values["admin.bind"], _TIMEOUT_MS)
        try:
            status = node.get(admin_endpoints.STATUS)
            return status if status["id"] == str(self.values["node.id"]) else None
        except AdminError, ValueError, KeyError, TypeError:
            return None

    def wait_for(self, condition: Callable[[Status], object], seconds: float) -> Status | None:
        """Poll until the status meets `condition` and return it, or None after `seconds`.

        Raises:
            StartError: The node exited. The message includes the end of its log.
        """
        deadline_s = time.monotonic() + seconds
        while time.monotonic() < deadline_s:
            if (status := self.fetch_status()) is not None and condition(status):
                return status
            if self._process is not None and not self._process.is_running():
                last = self._log.read_bytes()[-_LOG_TAIL_BYTES:].decode(errors="replace")
                raise StartError(
                    f"the node exited; its log ends with:\n{last.rstrip()}",
                    hint=f"fix the problem in `{self._file}`, then run the same command again",
                )
            time.sleep(POLL_S)
        return None

    def print_delegation(self, removed: int = 0) -> None:
        """Print the records that the parent zone needs, if the cluster serves a DNS zone.

        Args:
            removed: ID of a node that has just been removed, which the status may still list.
        """

        def is_settled(status: Status) -> bool:
            dns = status["dns"]
            return not dns or dns["is_listening"] or bool(dns["error"])

        status = self.wait_for(is_settled, HTTPS_S)
        if status is None or not (dns := status["dns"]):
            return
        dns["nodes"] = [node for node in dns["nodes"] if node["node"] != removed]
        print(
            f"open port 53 (UDP and TCP), and delegate {dns['zone']} in its parent zone "
            "with exactly these records:"
        )
        for server in (node for node in dns["nodes"] if node["is_server"]):
            print(f"  {dns['zone']}. NS {server['name']}.")
            for address in server["addresses"]:
                print(f"  {server['name']}. {'AAAA' if ':' in address else 'A'} {address}")
        print_warnings([dns["error"]] if dns["error"] else [])
        own = (node for node in dns["nodes"] if node["node"] == self.values["node.id"])
        for host in (host for node in own for host in node["addresses"]):
            if not ipaddress.ip_address(host).is_global:
                fix = "set `dns.addresses` to a public address and restart the node"
                print_warnings([f"the zone lists this node with the private address {host}; {fix}"])

    def print_certificates(self, host: str) -> None:
        """Print for each ACME name whether it has a certificate, or why it has none."""

        def list_names(status: Status | None) -> list[AcmeOrder]:
            return (status["https"]["acme"] if status and status["https"] else None) or []

        def is_settled(status: Status) -> bool:
            return all(each["has_certificate"] or each["reason"] for each in list_names(status))

        status = self.wait_for(is_settled, HTTPS_S) or self.fetch_status()
        zone = status["dns"]["zone"] if status and status["dns"] else None
        for each in list_names(status):
            record = f"add a CNAME to {zone}" if zone else f"point its DNS record to {host}"
            note = "" if is_in_zone(each["name"], zone) else f"; you can now {record}"
            if each["has_certificate"]:
                print(f"https://{each['name']} is served by this node{note}")
            else:
                reason = each["reason"] or "the order is pending"
                print(
                    f"https://{each['name']} has no certificate yet: {reason}\n{_ACME_REQUIREMENTS}"
                )

    def _prepare_user(self) -> pwd.struct_passwd | None:
        """Return the dedicated user, if any. Only the system-wide configuration creates it."""
        if self._file == SYSTEM_FILE:
            self._file.parent.chmod(0o755)  # Regardless of root's umask.
            _run("useradd", "--system", "--home-dir", str(STATE), "--shell", "/bin/false", USER)
        try:
            return pwd.getpwnam(USER)
        except KeyError:
            return None

    def _prepare_unit(self) -> bool:
        """Create the user and unit if missing. Return False if that user cannot run the node."""
        data_dir: Path = self.values["node.data_dir"]
        if (user := self._prepare_user()) is None:
            return False
        program = program_command()
        is_hidden = Path(program[0]).parts[1] in _HIDDEN
        as_user = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": (), "cwd": "/"}
        if is_hidden or not data_dir.is_relative_to(STATE) or _run(*program, "-V", **as_user) != 0:
            needs = f"a binary that user `{USER}` can run, for example in /usr/local/bin"
            print_warnings(
                [f"cannot use {UNIT}: it needs {needs}, and the data directory in {STATE}"]
            )
            return False
        if not self._file.stat().st_mode & stat.S_IROTH:  # An adopted file may have secrets.
            let_group_read(self._file, user.pw_gid)
        give_data_to(user, data_dir)
        os.chown(STATE, user.pw_uid, user.pw_gid)
        if _run("systemctl", "cat", UNIT) != 0:
            text = resources.files(__package__).joinpath(UNIT).read_text(encoding="utf-8")
            text = text.replace(_PACKAGED, " ".join(program))
            write_file(Path("/etc/systemd/system", UNIT), text.encode(), 0o644)
            print(f"wrote /etc/systemd/system/{UNIT}")
        return True


def _run(*command: str, **options: Any) -> int:
    """Run a system program and return its exit code, or 1 if it cannot be executed."""
    try:
        environment = program_environment()
        ran = subprocess.run(command, env=environment, capture_output=True, check=False, **options)  # noqa: S603
    except OSError:
        return 1
    return ran.returncode


def get_store(status: Status) -> Store:
    """Return the state of the node's cluster member.

    Raises:
        StartError: The node runs without one.
    """
    if status["store"] is None:
        hint = "check that `cluster.enabled` is true and that the data directory is writable"
        raise StartError(f"node {status['id']} is running without its Raft member", hint=hint)
    return status["store"]
