"""Tests of `node.user`. Only root can enter the parents of `tmp_path`, as with /root."""

from __future__ import annotations

import os
import pwd
import signal
from pathlib import Path

import pytest

from neuro.cli.main import main
from neuro.util.linux_process import list_children
from tests.features.images.samples import PHOTO, SITE, ImageSite, decode
from tests.support.node_process import ServedNode, served, wait_until
from tests.support.recording_origin import RecordingOrigin

pytestmark = pytest.mark.executes_nodes

NOBODY = pwd.getpwnam("nobody")
USER = 'node.user = "nobody"\n'


@pytest.fixture
def config(tmp_path: Path) -> Path:
    (tmp_path / "etc").mkdir()
    (file := tmp_path / "etc/node.toml").write_text(USER)
    return file


def assert_unprivileged(pid: int, capabilities: int) -> None:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    status = {name: values for name, *values in map(str.split, lines)}
    assert set(status["Uid:"]) == {str(NOBODY.pw_uid)}
    assert "0" not in status["Gid:"] + status["Groups:"]
    assert (int(status["CapPrm:"][0], 16), status["NoNewPrivs:"]) == (capabilities, ["1"])


def test_node_runs_as_its_user_or_not_at_all(tmp_path: Path, config: Path) -> None:
    """Root switches to the user. Any other user cannot, and must not ignore the setting."""
    if os.geteuid() == 0:
        with served(tmp_path, "--config", str(config)) as node:
            assert Path(f"/proc/{node.process.worker_pid}/task").stat().st_uid == NOBODY.pw_uid
    else:
        config.write_text('node.user = "daemon"')
        node = ServedNode(tmp_path, "--config", str(config))
        assert node.wait() == 1
        assert "only root can switch" in node.log_file.read_text()


@pytest.mark.root
@pytest.mark.usefixtures("crashes_expected")
def test_an_unprivileged_node_reloads_restarts_and_recovers(tmp_path: Path, config: Path) -> None:
    edge = f"127.{1 + os.getpid() % 250}.4.43:443"
    (tmp_path / "private").write_text("")
    with (
        RecordingOrigin() as origin,
        served(tmp_path, "--config", str(config), "--edge", edge) as node,
    ):
        sites = SITE.format(host=node.edge.host, origin=origin.url, wait="50s", timeout="50s")
        config.write_text(USER + sites)
        for command in (["config", "reload"], ["restart"]):
            assert main(["ctl", *command, f"--admin={node.admin}", "--timeout=60s"]) == 0
        config.write_text(sites)  # Not even an edit of the file brings root back.
        assert main(["ctl", "restart", f"--admin={node.admin}"]) == 1
        node.replace_worker(signal.SIGSEGV)
        assert node.get_json("/api/v1/status")[1]["https"]["http3_error"] is None
        site = ImageSite(node, origin)
        site.put("/uploads/a.jpg", PHOTO)
        assert decode(site.get("/uploads/a.jpg?width=100")[1]) == ("AVIF", 100, 67)
        assert_unprivileged(node.process.worker_pid, 1 << 10)  # CAP_NET_BIND_SERVICE.
        assert_unprivileged(site.worker_pid, 0)
        assert not Path(f"/proc/{node.process.worker_pid}/root{tmp_path}/private").exists()
        others = [site.worker_pid, *list_children(node.process.pid)]
        node.signal(signal.SIGSTOP)
        os.kill(node.process.pid, signal.SIGKILL)
        wait_until(lambda: not any(Path(f"/proc/{pid}/cwd").exists() for pid in others), "exit")


@pytest.mark.root
@pytest.mark.parametrize("reason", ["can change", "contains other files", "is a symbolic link"])
def test_a_layout_that_endangers_root_is_rejected(
    tmp_path: Path, config: Path, reason: str
) -> None:
    if reason == "can change":
        config.chmod(0o666)
    else:
        (tmp_path / "data").symlink_to(config.parent)
        os.lchown(tmp_path / "data", NOBODY.pw_uid if "link" in reason else 0, -1)
    node = ServedNode(tmp_path, "--config", str(config))
    try:
        assert node.wait() == 1
    finally:
        node.process.kill()
    assert reason in node.log_file.read_text()
    assert config.stat().st_uid == config.parent.stat().st_uid == 0


@pytest.mark.root
def test_a_restart_gives_the_user_no_new_directory(tmp_path: Path, config: Path) -> None:
    with served(tmp_path, "--config", str(config), "--no-cluster") as node:
        (tmp_path / "data").rename(tmp_path / "moved")
        node.signal(signal.SIGUSR2)
        wait_until(lambda: node.read_metric("restart_failed"), "the restart fails")
        assert not (tmp_path / "data").exists()


@pytest.mark.root
def test_the_worker_cannot_control_the_terminal_of_root(tmp_path: Path, config: Path) -> None:
    def has_terminal(pid: int) -> bool:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[4] != "0"

    primary, secondary = os.openpty()
    launcher = ("sh", "-c", f'exec setsid --ctty "$@" <>{os.ttyname(secondary)}', "sh")
    with (
        os.fdopen(primary, "wb", buffering=0) as terminal,
        os.fdopen(secondary, "rb"),
        served(tmp_path, "--config", str(config), "--no-cluster", launcher=launcher) as node,
    ):
        assert has_terminal(node.process.pid) and not has_terminal(node.process.worker_pid)
        terminal.write(b"\x03")  # Ctrl-C
        assert node.wait() == 0


@pytest.mark.root
def test_root_is_warned_about_a_public_listener(tmp_path: Path) -> None:
    with served(tmp_path, "--no-cluster", "--edge", "0.0.0.0:0", "--insecure") as node:
        assert node.find("listening on a non-loopback address as root")
