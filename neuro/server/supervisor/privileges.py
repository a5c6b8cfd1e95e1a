"""The switch from root to `node.user`, which a template makes before it reads the data directory.

The process keeps CAP_NET_BIND_SERVICE, as under the systemd unit, because a reload can open the DNS
and HTTP/3 ports. Programs that it executes get no capability.

The program, the configuration or the data may be below a directory that only root can enter, such
as /root. In a private mount namespace, that directory is then replaced by one that has only those
paths, like systemd's `ProtectHome=tmpfs` with `BindPaths=`.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import pwd
import stat
import sys
import termios
from pathlib import Path
from typing import Final

import neuro
from neuro.config import data_files
from neuro.config.sections.node import default_data_home
from neuro.errors import StartError
from neuro.util.linux_process import Prctl, call_libc, prctl, set_capabilities

_CAP_NET_BIND_SERVICE: Final = 1 << 10
_CLONE_NEWNS: Final = 0x20000
_MS_BIND, _MS_REC, _MS_SLAVE = 0x1000, 0x4000, 0x80000


def find_user(name: str) -> pwd.struct_passwd:
    """Look up the value of `node.user`, or raise `StartError`."""
    try:
        return pwd.getpwnam(name)
    except KeyError:
        hint = f"useradd --system {name}"
        raise StartError(f"node.user: there is no user `{name}`", hint=hint) from None


def switch_user(
    name: str, data_dir: Path | None, config_file: Path | None, *, is_restart: bool = False
) -> None:
    """Give the data directory to a user, and become that user. The process must have one thread.

    A restart changes no owner: a compromised worker can request it, and may have planted the file.

    Raises:
        StartError: The user does not exist, or could not run the node safely.
    """
    user = find_user(name)
    if user.pw_uid == os.geteuid():
        return
    if os.geteuid() != 0:
        hint = "start the node as root or as that user, or remove the setting"
        raise StartError(f"node.user: only root can switch to the user `{name}`", hint=hint)
    # The default data directory must not change with the user, but the unpack directory must.
    os.environ["STATE_DIRECTORY"] = str(default_data_home(os.environ))
    for variable in ("NEUROCACHE_CACHE_DIR", "CACHE_DIRECTORY"):
        os.environ.pop(variable, None)
    if data_dir:
        os.environ["XDG_CACHE_HOME"] = str(data_dir.absolute() / ".cache")
    trusted = [*_list_program_paths(), *([config_file.parent] if config_file else [])]
    umask = os.umask(0o022)
    try:
        os.initgroups(name, user.pw_gid)
        os.setgid(user.pw_gid)
        data = [_claim_data_directory(data_dir, user, is_restart)] if data_dir else []
        _make_reachable([*trusted, *data], user)
        _leave_terminal()
        _set_user(user)
    except OSError as error:
        raise StartError(f"node.user: cannot switch to the user `{name}`: {error}") from error
    finally:
        os.umask(umask)
    for path in (*trusted, *([config_file] if config_file else [])):
        _check_read_only(path, name)


def change_owner(directory: Path, uid: int, gid: int) -> None:
    """Change the owner of a tree, deepest first, without following a symbolic link."""
    for _, _, names, fd in os.fwalk(directory, topdown=False):
        for name in names:
            # A hard link may be to a file outside the tree.
            if os.stat(name, dir_fd=fd, follow_symlinks=False).st_nlink == 1:
                os.chown(name, uid, gid, dir_fd=fd, follow_symlinks=False)
        os.fchown(fd, uid, gid)


def _list_program_paths() -> list[Path]:
    """Return the paths that later imports and child processes need."""
    if getattr(sys, "frozen", False):
        return [
            Path(sys.executable).parent,
            Path(os.environ.get("NEUROCACHE_PROGRAM", sys.executable)),
        ]
    return [Path(sys.prefix), Path(sys.base_prefix), Path(neuro.__file__).parent.parent]


def _claim_data_directory(path: Path, user: pwd.struct_passwd, is_restart: bool) -> Path:
    """Return the first part of `path` that the user owns. Root must not touch anything below it."""
    for part in (*reversed(path.parents), path):
        if not os.path.lexists(part):
            if is_restart:
                break
            part.mkdir(0o700 if part == path else 0o755)
        if part.lstat().st_uid == user.pw_uid and part.is_symlink():
            raise StartError(f"node.user: `{part}` is a symbolic link that the user can change")
        if part.stat().st_uid == user.pw_uid:
            return part
    if is_restart:
        raise StartError(f"node.user: the user does not own `{path}`; stop and start the node")
    names = {each.name for each in path.iterdir()} - {"lost+found"}
    if names and not names >= {data_files.DIRECTORY.pattern, data_files.NODE_NAME.pattern}:
        raise StartError(
            f"node.user: the data directory `{path}` contains other files, and has another owner",
            hint=f"choose an empty directory, or run `chown -R {user.pw_name}: {path}`",
        )
    change_owner(path.resolve(), user.pw_uid, user.pw_gid)
    return path


def _make_reachable(paths: list[Path], user: pwd.struct_passwd) -> None:
    paths = sorted({*paths, *(path.resolve() for path in paths)})  # Ancestors come first.
    if not (hidden := [path for path in paths if _find_closed_ancestor(path, user)]):
        return
    try:
        call_libc("unshare", _CLONE_NEWNS)
        call_libc("mount", None, b"/", None, _MS_REC | _MS_SLAVE, None)
    except OSError as error:
        raise StartError(
            f"node.user: the user `{user.pw_name}` cannot reach `{hidden[0]}`",
            hint="move it below directories that the user can enter; the single binary unpacks "
            "into `NEUROCACHE_CACHE_DIR`",
        ) from error
    for path, fd in [(path, os.open(path, os.O_PATH)) for path in hidden]:
        if (closed := _find_closed_ancestor(path, user)) is not None:
            if closed in paths:  # Replacing it would hide files that the node needs.
                raise _make_unreadable_error(closed, user.pw_name)
            call_libc("mount", b"tmpfs", bytes(closed), b"tmpfs", 0, b"mode=755")
        if not path.exists():
            source = Path(f"/proc/self/fd/{fd}")
            path.parent.mkdir(parents=True, exist_ok=True)
            (path.mkdir if source.is_dir() else path.touch)()
            call_libc("mount", bytes(source), bytes(path), None, _MS_BIND | _MS_REC, None)
        os.close(fd)


def _find_closed_ancestor(path: Path, user: pwd.struct_passwd) -> Path | None:
    """Return the topmost directory above `path` that the user cannot enter."""
    parents = [each for each in reversed(path.parents) if each.exists()]
    os.setresuid(user.pw_uid, -1, -1)  # access(2) checks the real user.
    try:
        return next((each for each in parents if not os.access(each, os.X_OK)), None)
    finally:
        os.setresuid(0, -1, -1)


def _leave_terminal() -> None:
    """Give up the controlling terminal, through which TIOCSTI could type into root's shell."""
    with contextlib.suppress(OSError), Path("/dev/tty").open("rb", buffering=0) as terminal:
        fcntl.ioctl(terminal, termios.TIOCNOTTY)


def _set_user(user: pwd.struct_passwd) -> None:
    prctl(Prctl.SET_KEEPCAPS, 1)
    os.setuid(user.pw_uid)
    prctl(Prctl.SET_KEEPCAPS, 0)
    try:
        set_capabilities(_CAP_NET_BIND_SERVICE)
    except PermissionError:  # Root did not have it either.
        set_capabilities(0)
    prctl(Prctl.SET_DUMPABLE, 1)  # Otherwise, /proc/self would belong to root.


def _check_read_only(path: Path, name: str) -> None:
    """Check a path that the node needs, and that root uses again at the next restart."""
    if not os.access(path, os.X_OK if os.path.isdir(path) else os.R_OK):  # noqa: PTH112
        raise _make_unreadable_error(path, name)
    for part in {path, *path.parents, *path.resolve().parents}:
        found = part.stat()
        is_writable = os.access(part, os.W_OK) and not found.st_mode & stat.S_ISVTX
        if is_writable or found.st_uid == os.geteuid():
            raise StartError(
                f"node.user: the user `{name}` can change `{part}`, which root uses at a restart",
                hint="keep the program and the configuration where only root can write",
            )


def _make_unreadable_error(path: Path, name: str) -> StartError:
    return StartError(
        f"node.user: the user `{name}` cannot read `{path}`",
        hint="give the user read access, or move it, for example to /etc/neurocache",
    )
