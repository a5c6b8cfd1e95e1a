"""Loading of a node's admin and write tokens.

Unless a token file is configured, the node generates one at first start, readable only by its user.
The operator can then purge and write without any setup, while other local users cannot.
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from neuro.config.secret import read_secret
from neuro.engine.http.bearer_auth import Tokens
from neuro.errors import StartError
from neuro.util import file_status
from neuro.util.atomic_files import replace_file

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.config import Config

TOKEN_NAME: Final = "token"  # noqa: S105  (of the file)
_TOKEN_BYTES: Final = 24


@dataclass(frozen=True, slots=True)
class NodeTokens:
    """Bearer tokens that authorize purges, object API writes and admin changes on a node.

    Exactly one of `write` and `own` is set once the tokens are loaded.

    Attributes:
        write: The token from `--token-file`. If it is set, every write requires a token.
        own: The token that the node generates in its data directory if there is no `--token-file`.
        for_purges: Checker for purge and admin requests. It knows the token above and the
            purge-only token from `admin.token_file`.
    """

    write: str | None = None
    own: str | None = None
    for_purges: Tokens = field(default_factory=Tokens)


def load_tokens(config: Config) -> NodeTokens:
    """Read the configured token files, generating the node's token if `--token-file` is unset.

    Raises:
        ConfigError: A file contains no usable token.
        StartError: The generated token cannot be written.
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
    """Create the token file if it is missing or empty, as after a full disk."""
    try:
        if not file_status.exists(file) or not file.stat().st_size:
            replace_file(file, f"{secrets.token_urlsafe(_TOKEN_BYTES)}\n".encode(), mode=0o600)
        if file.stat().st_mode & 0o777 != 0o600:
            file.chmod(0o600)
    except OSError as error:
        raise StartError(
            f"cannot write the node's admin token `{file}`: {error.strerror}",
            hint="choose a directory that this user can write with `--data DIR`",
        ) from error
