"""An origin behind `ssh -R`, with OpenSSH's client and server."""

from __future__ import annotations

import os
import pwd
import shlex
from typing import TYPE_CHECKING

import pytest

from tests.applications.harness import DEBIAN, Site, stop
from tests.support.node_process import running_origin, wait_until
from tests.support.ports import reserve_ports

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.slow

# As root, sshd would need a system user and a directory in /run.
USER = pwd.getpwuid(os.geteuid() or pwd.getpwnam("nobody").pw_uid)


def start_server(site: Site) -> list[str | Path]:
    """Start sshd with the recipe's restrictions, and return the command of a client for it."""
    (port,) = reserve_ports(1)
    key = site.folder / "key"
    site.run(DEBIAN / "usr/bin/ssh-keygen", "-t", "ed25519", "-N", "", "-f", key)
    lines = [f"ListenAddress 127.0.0.1:{port}", f"HostKey {key}", f"AuthorizedKeysFile {key}.pub"]
    lines += ["StrictModes no", "PidFile none"]
    for helper in DEBIAN.glob("usr/lib/openssh/sshd-*"):  # Since OpenSSH 9.8
        lines.append(f"Sshd{helper.name.removeprefix('sshd-')}Path {helper}")
    (match,) = site.paste("text")
    lines.append(match.replace("tunnel", USER.pw_name).replace(":9000", f":{site.port}"))
    config = site.write("sshd_config", "\n".join(lines))
    # A user namespace changes the user ID that sshd sees, but not its access to files.
    as_user = ("unshare", f"--map-user={USER.pw_uid}", f"--map-group={USER.pw_gid}")
    sshd = (DEBIAN / "usr/sbin/sshd", "-D", "-e", "-f", config)
    # The harness provides the downloaded libraries only to a downloaded program, hence `env`.
    site.start(DEBIAN / "usr/bin/env", *as_user, *sshd, port=port)
    options = ("-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oBatchMode=yes")
    return [DEBIAN / "usr/bin/ssh", "-F", "none", "-i", key, f"-p{port}", *options]


def test_tunnel_carries_misses_and_allows_nothing_else(site: Site) -> None:
    ssh, destination = start_server(site), f"{USER.pw_name}@127.0.0.1"
    with running_origin(ttl_s=1) as origin:
        (command,) = site.paste("sh")
        command = command.replace("127.0.0.1:8000", origin.url.removeprefix("http://"))
        _, *options, _ = shlex.split(
            command.replace("\\\n", "").replace(":9000:", f":{site.port}:")
        )
        tunnel = site.start(*ssh, *options, destination)
        assert site.fetch("/page").text == "hello from the origin"

        stop(tunnel)
        wait_until(lambda: "ttl=-" in site.fetch("/page").headers["cache-status"], "a stale hit")
        assert site.fetch("/page").text == "hello from the origin"
        assert site.fetch("/other").status_code == 502

        site.start(*ssh, *options, destination)
        wait_until(lambda: site.fetch("/other").status_code == 200, "the new tunnel")

    other_port = f"127.0.0.1:{reserve_ports(1)[0]}:127.0.0.1:1"
    for args, error in (
        ((destination, "true"), "open failed"),
        (("-W", str(site.node.admin), destination), "administratively prohibited"),
        (("-N", "-oExitOnForwardFailure=yes", "-R", other_port, destination), "forwarding failed"),
    ):
        with pytest.raises(AssertionError, match=error):
            site.run(*ssh, *args)
