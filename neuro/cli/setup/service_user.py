"""The unprivileged user of a node that root starts with `up` or `join`, without the unit."""

from __future__ import annotations

import os
import pwd
from typing import TYPE_CHECKING, Any

from neuro.cli.error_output import print_warnings
from neuro.cli.setup.install_layout import quote, write_file
from neuro.config import load_config
from neuro.errors import NeuroCacheError, StartError
from neuro.features.tls.certificate_store import validate_certificates
from neuro.server.config_file_digests import digest_named_files
from neuro.server.supervisor.privileges import change_owner, find_user, switch_user

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

_SECTION = "\n[node]\n"


def give_data_to(user: pwd.struct_passwd, data_dir: Path) -> None:
    """Make a user the owner of the data directory and its content."""
    # Follow only root's own link: an attacker who compromised the node could have planted one.
    is_trusted = data_dir.lstat().st_uid == 0
    change_owner(data_dir.resolve() if is_trusted else data_dir, user.pw_uid, user.pw_gid)


def configure_user(file: Path, values: Mapping[str, Any], name: str) -> None:
    """Set `node.user` in `file` unless it is set. Warn instead if that user cannot run the node.

    Raises:
        StartError: The user does not exist.
    """
    give_data_to(find_user(values["node.user"] or name), values["node.data_dir"])
    if values["node.user"]:
        return
    text = file.read_text(encoding="utf-8")
    obstacle = _find_obstacle(file, values, name) if _SECTION in text else "no `[node]` section"
    if obstacle:
        give_data_to(pwd.getpwuid(0), values["node.data_dir"])
        print_warnings([f"the node runs as root ({obstacle}); fix that, and set `node.user`"])
        return
    text = text.replace(_SECTION, f"{_SECTION}user = {quote(name)}\n", 1)
    before = file.stat()
    write_file(file, text.encode(), before.st_mode & 0o777)
    os.chown(file, before.st_uid, before.st_gid)
    print(f"the node handles requests as the user {name}")


def _find_obstacle(file: Path, values: Mapping[str, Any], name: str) -> str:
    """Try the user in a child process, and return why it cannot run the node, or nothing."""
    reader, writer = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            switch_user(name, values["node.data_dir"], file)
            _check_files(file)
            os._exit(0)
        except (NeuroCacheError, OSError) as error:
            os.write(writer, os.fsencode("; ".join(getattr(error, "faults", ())) or str(error)))
        finally:
            os._exit(1)
    os.close(writer)
    with os.fdopen(reader, "rb") as stream:
        reason = os.fsdecode(stream.read()) or "the check failed"
    return f"as `{name}`: {reason}" if os.waitpid(pid, 0)[1] else ""


def _check_files(file: Path) -> None:
    loaded = load_config({}, {}, config_file=file)
    config = loaded.config
    validate_certificates(config.https)
    named = [path for path, _ in digest_named_files(loaded).values()]
    needed = dict.fromkeys(
        filter(None, (*named, config.node.geo_file, config.node.asn_file)), os.R_OK
    )
    if (log := config.log.access_file) is not None:
        needed[log if log.exists() else log.parent] = os.W_OK
    for path, mode in needed.items():
        if not os.access(path, mode):
            raise StartError(f"no access to `{path}`")
