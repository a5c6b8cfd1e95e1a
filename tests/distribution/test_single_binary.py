"""The single binary unpacks exactly once despite races and kills, and each error suggests a fix."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import single_binary

from tests.support.repository import ROOT

LOCK, MANIFEST, MARKER = ".neurocache-lock", ".neurocache-manifest", ".neurocache-unpacked"
SCRIPT = """#!/bin/sh
echo "$$ $NEUROCACHE_PROGRAM $*"
[ "$1" = wait ] && exec sleep 60
exit 7
"""

pytestmark = pytest.mark.slow  # The launcher must be compiled.


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a minimal program, a large file, a link and an empty file."""
    made = tmp_path_factory.mktemp("frozen")
    (made / "neurocache").write_text(SCRIPT)
    (made / "neurocache").chmod(0o755)
    (made / "_internal" / ("deep" * 20)).mkdir(parents=True)
    # Most of the archive is incompressible, so any corruption there changes the content.
    content = os.urandom(200_000) + os.urandom(1_000) * 12_000
    (made / "_internal" / ("deep" * 20) / ("long" * 15)).write_bytes(content)
    (made / "_internal" / "empty").touch()
    (made / "link").symlink_to("_internal/empty")
    return made


@pytest.fixture(scope="module")
def program(folder: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("one") / "neurocache"
    single_binary.pack(folder, file, single_binary.build_launcher())
    return file


def start(program: Path, cache: Path, *args: str, **settings: str) -> subprocess.Popen[str]:
    environment = {"PATH": "/usr/bin:/bin", "NEUROCACHE_CACHE_DIR": str(cache), **settings}
    return subprocess.Popen(
        [program, *args],
        env=environment,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )


def run(program: Path, cache: Path, *args: str, **settings: str) -> tuple[int, str, str]:
    process = start(program, cache, *args, **settings)
    out, error = process.communicate(timeout=120)
    return process.returncode, out, error


def builds(cache: Path) -> list[Path]:
    return [path for path in cache.iterdir() if len(path.name) == 32]


def read_tree(directory: Path) -> dict[Path, object]:
    """Return the content of each entry, except for the launcher's own files."""
    return {
        path.relative_to(directory): (
            path.readlink() if path.is_symlink() else path.is_dir() or path.read_bytes()
        )
        for path in directory.rglob("*")
        if not path.name.startswith(".neurocache-")
    }


def test_binary_unpacks_all_files_and_executes_the_program(
    program: Path, folder: Path, tmp_path: Path
) -> None:
    process = start(program, tmp_path / "new" / "cache", "one", "two words")
    out, error = process.communicate(timeout=120)
    assert (process.returncode, error) == (7, "")
    assert out == f"{process.pid} {program} one two words\n", "one process id, the same arguments"
    (build,) = builds(tmp_path / "new" / "cache")
    assert read_tree(build) == read_tree(folder)
    assert (tmp_path / "new" / "cache").stat().st_mode & 0o077 == 0


def test_archive_may_end_anywhere_in_the_launchers_buffer(tmp_path: Path) -> None:
    """An archive consists of records of 10 KiB, so every 32nd size fills a buffer of 64 KiB."""
    (made := tmp_path / "frozen").mkdir()
    (made / "neurocache").write_text(SCRIPT)
    (made / "neurocache").chmod(0o755)
    launcher = single_binary.build_launcher()
    for count in range(32):
        (made / "padding").write_bytes(bytes(count * tarfile.RECORDSIZE))
        single_binary.pack(made, tmp_path / "neurocache", launcher)
        status, _, error = run(tmp_path / "neurocache", tmp_path / "cache")
        assert (status, error) == (7, ""), count


@pytest.mark.parametrize("command", ["serve", "ctl"])
def test_only_a_node_starts_with_its_control_signals_blocked(tmp_path: Path, command: str) -> None:
    (made := tmp_path / "frozen").mkdir()
    (made / "neurocache").write_text("#!/usr/bin/env -S grep -hs SigBlk /proc/self/status\n")
    (made / "neurocache").chmod(0o755)
    single_binary.pack(made, tmp_path / "neurocache", single_binary.build_launcher())
    mask = int(run(tmp_path / "neurocache", tmp_path / "cache", command)[1].split()[1], 16)
    blocked = {number for number in signal.Signals if mask >> (number - 1) & 1}
    expected = {signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2} if command == "serve" else set()
    assert blocked == expected


def test_unpacked_files_are_readable_under_any_umask(program: Path, tmp_path: Path) -> None:
    environment = {"PATH": "/usr/bin:/bin", "NEUROCACHE_CACHE_DIR": str(tmp_path)}
    subprocess.run([program], env=environment, umask=0o077, capture_output=True, check=False)
    (build,) = builds(tmp_path)
    assert [path for path in (build, *build.rglob("*")) if not path.lstat().st_mode & 0o004] == []


def test_equal_directories_make_equal_files(program: Path, folder: Path, tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    shutil.copytree(folder, copy, symlinks=True, copy_function=shutil.copy)
    single_binary.pack(copy, tmp_path / "neurocache", single_binary.build_launcher())
    assert (tmp_path / "neurocache").read_bytes() == program.read_bytes()


def test_twenty_first_starts_at_once_unpack_once(program: Path, tmp_path: Path) -> None:
    processes = [start(program, tmp_path, str(n)) for n in range(20)]
    done = [process.communicate(timeout=240) for process in processes]
    assert [process.returncode for process in processes] == [7] * 20, done
    (build,) = builds(tmp_path)
    assert {path.name for path in tmp_path.iterdir()} == {LOCK, build.name}


def test_killed_start_is_repaired_by_the_next(program: Path, folder: Path, tmp_path: Path) -> None:
    for attempt in range(50):
        cache = tmp_path / str(attempt)
        process = start(program, cache)
        while not any(cache.glob("*/_internal")) and process.poll() is None:
            pass
        process.kill()
        process.communicate()
        if not any(cache.glob(f"*/{MANIFEST}")):
            break
    else:
        pytest.fail("no start was killed in the middle")
    assert run(program, cache)[0] == 7
    assert [read_tree(build) for build in builds(cache)] == [read_tree(folder)]


@pytest.mark.parametrize("damage", ["file", "truncated", "link", "directory", "program", "all"])
def test_missing_files_are_unpacked_again_while_the_program_runs(
    program: Path, folder: Path, tmp_path: Path, damage: str
) -> None:
    with start(program, tmp_path, "wait") as running:
        try:
            assert running.stdout is not None
            running.stdout.readline()
            (build,) = builds(tmp_path)
            inode, (large,) = build.stat().st_ino, build.glob("_internal/deep*/long*")
            if damage == "truncated":
                os.truncate(large, 1_000)
            elif damage == "directory":
                shutil.rmtree(build / "_internal")
            elif damage == "all":
                for file in [path for path in build.rglob("*") if not path.is_dir()]:
                    file.unlink()
            else:
                {"file": large, "link": build / "link", "program": build / "neurocache"}[
                    damage
                ].unlink()
            processes = [start(program, tmp_path) for _ in range(3)]
            assert [each.communicate(timeout=120)[1] for each in processes] == [""] * 3
            assert [each.returncode for each in processes] == [7] * 3
            assert read_tree(build) == read_tree(folder)
            assert build.stat().st_ino == inode, "the running program's lock still protects it"
        finally:
            running.kill()


def test_intact_files_are_not_written_again(program: Path, tmp_path: Path) -> None:
    assert run(program, tmp_path)[0] == 7
    (build,) = builds(tmp_path)
    (tmp_path / "second name").hardlink_to(build / "neurocache")
    (build / "_internal/empty").unlink()
    assert run(program, tmp_path)[0] == 7
    assert (build / "neurocache").samefile(tmp_path / "second name")


@pytest.mark.parametrize("deleted", [(), (MARKER,), (MARKER, MANIFEST, "link")])
def test_lost_marker_and_permission_are_restored(
    program: Path, folder: Path, tmp_path: Path, deleted: tuple[str, ...]
) -> None:
    assert run(program, tmp_path)[0] == 7
    (build,) = builds(tmp_path)
    for name in deleted:
        (build / name).unlink()
    if not deleted:
        (build / "neurocache").chmod(0o644)
    assert run(program, tmp_path)[0] == 7
    assert ((build / MARKER).read_text(), read_tree(build)) == (build.name, read_tree(folder))


def test_foreign_directory_with_the_name_of_the_build_is_refused(
    program: Path, tmp_path: Path
) -> None:
    assert run(program, tmp_path)[0] == 7
    (build,) = builds(tmp_path)
    shutil.rmtree(build)
    build.mkdir()
    (build / "notes").touch()
    status, _, error = run(program, tmp_path)
    assert (status, f"{build}: it has files that are not part" in error) == (1, True)
    assert list(build.iterdir()) == [build / "notes"]


def test_other_contents_of_the_cache_directory_are_kept(program: Path, tmp_path: Path) -> None:
    assert run(program, tmp_path / "other")[0] == 7
    (build,) = builds(tmp_path / "other")
    cache = tmp_path / "cache"
    shutil.copytree(build, cache / ("c" * 32), symlinks=True)
    (cache / ("d" * 32)).symlink_to(build)
    (cache / "lock").symlink_to(tmp_path / "missing")
    for name in ("new", "0" * 32, f"training/{'0' * 32}", "inference/new"):
        (cache / name).mkdir(parents=True)
        (cache / name / "file").write_text(name)
    before = read_tree(tmp_path)
    assert [run(program, cache, word)[0] for word in ("version", "remove-unused")] == [7, 0]
    shutil.rmtree(cache / build.name)
    assert read_tree(tmp_path) == before


def test_own_links_and_relative_paths_lead_to_the_cache_directory(
    program: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "a/b").mkdir(parents=True)
    (tmp_path / "relative").symlink_to("a/b")
    (tmp_path / "absolute").symlink_to(tmp_path / "relative")
    (tmp_path / "loop").symlink_to("loop")
    monkeypatch.chdir(tmp_path)
    assert run(program, Path("absolute/../cache"))[0] == 7
    assert len(builds(tmp_path / "a/cache")) == 1
    assert "symbolic links" in run(program, tmp_path / "loop")[2]


def test_link_that_other_users_can_replace_is_not_followed(program: Path, tmp_path: Path) -> None:
    (target := tmp_path / "target").mkdir()
    (shared := tmp_path / "shared").mkdir()
    shared.chmod(0o777)
    (shared / "link").symlink_to(target)
    assert "is not this user's alone" in run(program, shared / "link")[2]
    assert list(target.iterdir()) == []


def test_builds_live_side_by_side_and_old_ones_go(
    program: Path, folder: Path, tmp_path: Path
) -> None:
    """Running builds are kept until they have exited. All others are removed."""
    cache = tmp_path / "cache"
    running = start(program, cache, "wait")
    assert running.stdout is not None
    running.stdout.readline()
    (kept,) = builds(cache)
    try:
        names = [kept.name]
        for number in range(3):
            other = tmp_path / f"folder{number}"
            shutil.copytree(folder, other, symlinks=True)
            (other / "_internal" / "number").write_text(str(number))
            single_binary.pack(
                other, tmp_path / f"{number}/neurocache", single_binary.build_launcher()
            )
            assert run(tmp_path / f"{number}/neurocache", cache)[0] == 7
            (new,) = {path.name for path in builds(cache)} - set(names)
            names.append(new)
        assert {path.name for path in builds(cache)} == {kept.name, names[3]}
        running.kill()
        running.wait()
        assert run(tmp_path / "2/neurocache", cache, "remove-unused") == (0, "", "")
        assert [path.name for path in builds(cache)] == [names[3]]
    finally:
        running.kill()
        running.communicate()


NEEDS_MOUNT = pytest.mark.root, pytest.mark.needs("mount")


@pytest.mark.root
@pytest.mark.needs("mount")
def test_cleanup_does_not_cross_a_bind_mount(program: Path, tmp_path: Path) -> None:
    (mine := tmp_path / "mine").mkdir()
    (mine / "file").touch()
    old = tmp_path / "cache" / ("0" * 32)
    (old / "mounted").mkdir(parents=True)
    (old / MARKER).write_text(old.name)
    if subprocess.run(["mount", "--bind", mine, old / "mounted"], check=False).returncode:
        pytest.skip("nothing can be mounted here")
    try:
        assert run(program, old.parent, "remove-unused")[0] == 0
    finally:
        subprocess.run(["umount", "-l", old / "mounted"], check=True)
    assert run(program, old.parent, "remove-unused")[0] == 0
    assert ((mine / "file").exists(), old.exists()) == (True, False)


@pytest.mark.parametrize(
    "where",
    ["file", pytest.param("full", marks=NEEDS_MOUNT), pytest.param("noexec", marks=NEEDS_MOUNT)],
)
def test_unusable_cache_directory_is_rejected_with_a_fix(
    program: Path, tmp_path: Path, where: str
) -> None:
    cache = tmp_path / "cache"
    if where == "file":
        cache.touch()
    else:
        cache.mkdir()
        option = "size=8m" if where == "full" else "noexec"
        mounted = subprocess.run(
            ["mount", "-t", "tmpfs", "-o", option, "tmpfs", cache], check=False, capture_output=True
        )
        if mounted.returncode:
            pytest.skip("no small disk can be mounted here")
    try:
        status, out, error = run(program, cache)
        left = [path.name for path in cache.glob("neurocache-*/*")]
    finally:
        if where != "file":
            subprocess.run(["umount", "-l", cache], check=True)
    reasons = {"file": "Not a directory", "full": "No space left", "noexec": "noexec"}
    assert (status, out) == (1, "")
    assert str(cache) in error
    assert reasons[where] in error
    assert "NEUROCACHE_CACHE_DIR=" in error
    if where == "full":
        assert left == [LOCK], "what was unpacked in part is gone"


def test_the_directory_is_systemd_s_or_the_user_s_unless_named(
    program: Path, tmp_path: Path
) -> None:
    home = tmp_path / "home"
    home.mkdir()
    for settings, folder in (
        ({"HOME": str(home)}, home / ".cache" / "neurocache"),
        ({"HOME": str(home), "XDG_CACHE_HOME": str(tmp_path / "x")}, tmp_path / "x" / "neurocache"),
        ({"CACHE_DIRECTORY": f"{tmp_path / 's'}:/other", "HOME": str(home)}, tmp_path / "s"),
    ):
        process = subprocess.run([program], env=settings, capture_output=True, check=False)
        assert process.returncode == 7, process.stderr
        assert len(builds(folder)) == 1


@pytest.mark.parametrize("fault", ["cut", "flipped", "empty end"])
def test_a_corrupt_file_says_so(program: Path, tmp_path: Path, fault: str) -> None:
    content = bytearray(program.read_bytes())
    if fault == "cut":
        del content[-1_000:]
    elif fault == "flipped":
        archive_bytes, _, _ = single_binary.TRAILER.unpack(content[-single_binary.TRAILER.size :])
        content[-single_binary.TRAILER.size - archive_bytes // 2] ^= 1
    else:
        content[-16:] = bytes(16)
    file = tmp_path / "neurocache"
    file.write_bytes(content)
    file.chmod(0o755)
    status, out, error = run(file, tmp_path / "cache")
    assert (status, out) == (1, "")
    assert error.endswith("Download it again\n")
    assert not (tmp_path / "cache").exists() or not builds(tmp_path / "cache")


OTHER_UID = 65_534


@pytest.fixture
def trap(program: Path, tmp_path: Path) -> Iterator[Path]:
    """Yield a directory in /var/tmp with another user's program at this build's unpack path."""
    assert run(program, tmp_path / "seen")[0] == 7
    (build,) = builds(tmp_path / "seen")
    with tempfile.TemporaryDirectory(dir="/var/tmp") as above:
        Path(above).chmod(0o755)
        cache = Path(above, "home/.cache/neurocache")
        planted = cache / build.name / "neurocache"
        planted.parent.mkdir(parents=True)
        planted.write_text("#!/bin/sh\necho planted\nexit 9\n")
        planted.chmod(0o755)
        yield cache


def give_away(*paths: Path) -> None:
    for path in paths:
        os.chown(path, OTHER_UID, OTHER_UID)


@pytest.mark.root
@pytest.mark.parametrize("place", ["all", "above", "link", "build", "group", "others"])
def test_other_users_cannot_plant_a_program(program: Path, trap: Path, place: str) -> None:
    """A user who owns or can write a parent directory could replace the unpacked one."""
    named = trap
    if place == "all":
        give_away(trap.parent.parent, trap.parent, trap, *trap.rglob("*"))
    elif place == "above":
        give_away(trap.parent.parent)
    elif place == "link":
        give_away(trap)
        named = trap.parents[2] / "link"
        named.symlink_to(trap)
    elif place == "build":
        give_away(*trap.rglob("*"))
    else:
        os.chown(trap, 0, OTHER_UID)
        trap.chmod(0o775 if place == "group" else 0o777)
    status, out, error = run(program, named)
    assert (status, out) == (1, "")
    assert "is not this user's alone" in error
    assert "NEUROCACHE_CACHE_DIR=" in error


@pytest.mark.root
@pytest.mark.parametrize("name", ["neurocache-0", "link", "link/below"])
def test_link_of_another_user_is_not_followed(program: Path, tmp_path: Path, name: str) -> None:
    (target := tmp_path / "target").mkdir()
    (shared := tmp_path / "shared").mkdir()
    shared.chmod(0o1777)
    (link := shared / Path(name).parts[0]).symlink_to(target)
    os.lchown(link, OTHER_UID, OTHER_UID)
    status, _, error = run(program, shared if name == "neurocache-0" else shared / name)
    assert (status, "is not this user's alone" in error) == (1, True)
    assert list(target.iterdir()) == []


@pytest.mark.root
def test_sticky_directory_gets_a_private_subdirectory(program: Path, trap: Path) -> None:
    """As in /tmp or in a container's tmpfs."""
    trap.chmod(0o1777)
    assert run(program, trap)[0] == 7
    own = trap / "neurocache-0"
    assert (own.stat().st_mode & 0o777, len(builds(own))) == (0o700, 1)
    give_away(own)
    assert "is not this user's alone" in run(program, trap)[2]


@pytest.mark.root
@pytest.mark.parametrize("name", ["HOME", "XDG_CACHE_HOME"])
def test_root_uses_its_own_home_instead_of_another_users(
    program: Path, trap: Path, name: str
) -> None:
    """`sudo -E` and plain `su` keep the user's home. Root must not leave files there either."""
    give_away(trap.parent.parent, trap.parent, trap, *trap.rglob("*"))
    before = sorted(trap.rglob("*"))
    value = trap.parent if name == "XDG_CACHE_HOME" else trap.parent.parent
    # Use a separate root directory so that nothing is unpacked into a real home.
    script = f"mount -t tmpfs tmpfs /root && exec env -i {name}={value} {program}"
    done = subprocess.run(
        ["unshare", "--mount", "sh", "-c", script], capture_output=True, text=True, check=False
    )
    if "unshare" in done.stderr or "mount:" in done.stderr:
        pytest.skip("nothing can be mounted here")
    assert (done.returncode, done.stdout.endswith("\n")) == (7, True), done.stderr
    assert sorted(trap.rglob("*")) == before


def test_user_private_gid_may_have_write_access(program: Path, tmp_path: Path) -> None:
    """The umask 002 of Red Hat and Debian makes every directory group-writable."""
    cache = tmp_path / "cache"
    cache.mkdir()
    cache.chmod(0o775)
    if cache.stat().st_gid != cache.stat().st_uid:
        pytest.skip("this user has no private group")
    assert run(program, cache)[0] == 7


def test_training_packages_are_unpacked_on_demand(
    program: Path, folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    packages = tmp_path / "learning"
    for part, name in (("training", "torch"), ("inference", "onnxruntime")):
        (packages / part / "packages").mkdir(parents=True)
        (packages / part / "packages" / f"{name}.py").write_text("result = 42")
    (packages / "THIRD_PARTY_NOTICES.txt").touch()
    full, launcher = tmp_path / "neurocache", single_binary.build_launcher()
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "build-cache"))
    single_binary.pack(folder, full, launcher, packages)
    cache = tmp_path / "cache"
    assert run(full, cache)[0] == 7
    assert len(builds(cache)) == 1
    out = run(full, cache, "unpack-inference")[1]
    assert [file.name for file in Path(out).rglob("*.py")] == ["onnxruntime.py"]
    assert not list(cache.rglob("torch.py"))
    assert [file.name for file in cache.glob("*/learning/*")] == ["THIRD_PARTY_NOTICES.txt"]
    for _ in range(2):
        status, out, _ = run(full, cache, "unpack-training")
        assert status == 0
        assert (Path(out) / "packages" / "torch.py").read_text() == "result = 42"
        (Path(out) / "packages" / "torch.py").unlink()
    assert run(full, cache, "remove-unused")[0] == 0
    assert len(builds(cache)) == 3
    assert run(program, cache, "unpack-training")[:2] == (3, ""), "this one has no such part"
    assert run(program, cache, "remove-unused")[0] == 0
    assert builds(cache) == []


@pytest.mark.root
def test_uninstall_guide_removes_the_files_of_all_users(program: Path) -> None:
    guide = (ROOT / "docs/getting-started/install.md").read_text().partition("## Uninstall")[2]
    as_user, as_root = re.findall(r"(?s)```sh\n(.*?)```", guide)[:2]
    places = "/root /home /var /usr/local"
    script = f"""set -e
        exec < {program}
        for place in {places} /etc; do mount -n -t tmpfs -o mode=755 tmpfs $place; done
        mkdir -p /usr/local/bin /home/user /var/lib/neurocache /var/tmp
        cat > /usr/local/bin/neurocache && chmod +x /usr/local/bin/neurocache
        for home in /root /home/user /var/lib/neurocache /missing; do
            HOME=$home /usr/local/bin/neurocache > /dev/null || [ $? = 7 ]
        done
        systemctl() {{ :; }}; userdel() {{ :; }}
        HOME=/home/user; {as_user}
        HOME=/root; {as_root}
        find {places} -path '*neurocache*'"""
    command, environment = ["unshare", "--mount", "sh", "-c", script], {"PATH": "/usr/bin:/bin"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if "unshare" in done.stderr or "mount:" in done.stderr:
        pytest.skip("nothing can be mounted here")
    assert (done.returncode, done.stdout) == (0, ""), done.stderr
