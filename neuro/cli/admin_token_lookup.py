"""The token that `ctl` sends: from a file that the operator names, or that of a local node."""

from __future__ import annotations

import os
import stat
from typing import TYPE_CHECKING, Final

from neuro.errors import AdminRejected
from neuro.util.local_node_discovery import find_local_node

if TYPE_CHECKING:
    from neuro.util.local_node_discovery import LocalNode
    from neuro.util.units import Address

TOKEN_BYTES_MAX: Final = 4_096


def read_token(file: str | None) -> str | None:
    """Read an admin API token from `file`, or return None if no file is given.

    Raises:
        AdminRejected: The file is unreadable or does not contain a single line.
    """
    if file is None:
        return None
    try:
        with open(file, encoding="ascii") as stream:  # noqa: PTH123  (pathlib is slow to load)
            token = stream.read(TOKEN_BYTES_MAX).strip()
    except (OSError, UnicodeDecodeError) as error:
        text = f"cannot read the token file `{file}`"
        raise AdminRejected(text, url=file, is_usage_error=True) from error
    if not token.isprintable():
        text = f"invalid token file `{file}`: expected one line of printable ASCII"
        raise AdminRejected(text, url=file, is_usage_error=True)
    return token


def read_own_token(address: Address) -> str | None:
    """Return the token of the node of this host that listens at `address`, or None.

    The file must belong to the user who runs that node, or to root and the node's group.
    Otherwise, any user could pose as a node on a free port and receive a file of the caller.

    Raises:
        AdminRejected: The caller may not read the file; the hint names the user who may.
    """
    if (node := find_local_node(address)) is None:
        return None
    try:
        with open(node.token_file, encoding="ascii", opener=_open_without_blocking) as stream:
            # Check the open file: its path may lead elsewhere by now.
            if not _is_readable_by(node, os.fstat(stream.fileno())):
                return None
            token = stream.read(TOKEN_BYTES_MAX).strip()
    except PermissionError as error:
        text = (
            f"the node's token `{node.token_file}` can only be read by the user that runs the node"
        )
        raise AdminRejected(text, url=node.token_file, hint=_name_user(node.uid)) from error
    except OSError, ValueError, TypeError:
        return None
    return token if token.isprintable() else None


def _is_readable_by(node: LocalNode, file: os.stat_result) -> bool:
    if file.st_uid == node.uid:
        return True
    if file.st_uid != 0 or file.st_gid != node.gid or not file.st_mode & stat.S_IRGRP:
        return False
    # The group's permission means nothing inside a directory that the node cannot enter.
    directory = os.path.realpath(node.token_file)
    while directory != "/":
        directory = os.path.dirname(directory)  # noqa: PTH120  (pathlib is slow to load)
        status = os.stat(directory)  # noqa: PTH116
        needed = stat.S_IXGRP if status.st_gid == node.gid else stat.S_IXOTH
        if status.st_uid != node.uid and not status.st_mode & needed:
            return False
    return True


def _open_without_blocking(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NONBLOCK)


def _name_user(uid: int) -> str:
    import pwd  # noqa: PLC0415  (needed only for this message)

    try:
        user = f"sudo -u {pwd.getpwuid(uid).pw_name}"
    except KeyError:
        user = "sudo"
    return f"`{user} neurocache ctl ...`, or a token of your own with `--token-file FILE`"
