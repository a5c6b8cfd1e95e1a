"""The tokens of a node. Its own is made at the first start and kept where only its user reads it.

Owns that file. It exists so that whoever runs a node can purge and write without setting anything
up, and nobody else on the machine can.
"""

from __future__ import annotations

import os
import secrets
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from neuro.config.secret import read_secret
from neuro.errors import StartError
from neuro.http.bearer import Tokens

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.config import Config

TOKEN_NAME: Final = "token"  # noqa: S105  (of the file)
_TOKEN_BYTES: Final = 24


@dataclass(frozen=True, slots=True)
class NodeTokens:
    """`write` is `--token-file`, and then every write needs a token; `own` is the node's else."""

    write: str | None = None
    own: str | None = None
    for_purges: Tokens = field(default_factory=Tokens)


def open_tokens(config: Config) -> NodeTokens:
    """Reads the files that are configured, and the node's own where `--token-file` names none.

    Raises:
        ConfigError: a file holds no usable token.
        StartError: the node's own cannot be written.
    """
    file, own, write = config.objects.token_file, None, None
    if file is None:
        file = config.node.data_dir / TOKEN_NAME
        _make_token(file)
        own = read_secret(file).reveal()
    else:
        write = read_secret(file).reveal()
    given = () if write is None else (write,)
    purge = config.admin.token_file
    others = (read_secret(purge).reveal(),) if purge else ()
    tokens = Tokens(own=own, own_file=str(file), given=given, for_purges=others)
    return NodeTokens(write, own, tokens)


def _make_token(file: Path) -> None:
    """Whole or not at all: an end in between must not leave an empty file."""
    try:
        if not file.exists():
            partial = file.with_suffix(".partial")
            partial.unlink(missing_ok=True)
            descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            with os.fdopen(descriptor, "w", encoding="ascii") as stream:
                stream.write(secrets.token_urlsafe(_TOKEN_BYTES) + "\n")
                stream.flush()
                os.fsync(stream.fileno())
            partial.replace(file)
        file.chmod(0o600)
    except OSError as error:
        raise StartError(
            f"cannot write the node's admin token `{file}`: {error.strerror}",
            hint="choose a directory that this user can write with `--data DIR`",
        ) from error
