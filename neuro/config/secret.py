"""Secrets that are read from files and must not appear in logs or messages.

The text of a `Secret` is accessible only through `reveal`, which is easy to search for. `repr`,
`str` and string formatting hide it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.config.file_snapshot import config_files
from neuro.errors import ConfigError

if TYPE_CHECKING:
    from pathlib import Path

SECRET_BYTES_MIN = 16  # Shorter secrets can be guessed over the network.
SECRET_BYTES_MAX = 4_096


class Secret:
    """A string wrapper that hides its value from `repr`, `str` and string formatting."""

    __slots__ = ("_text",)

    def __init__(self, text: str) -> None:
        self._text = text

    def reveal(self) -> str:
        """Return the secret in plaintext, for comparing or sending it."""
        return self._text

    def __repr__(self) -> str:
        return "Secret(...)"

    __str__ = __repr__


def read_secret(file: Path, *, bytes_min: int = SECRET_BYTES_MIN) -> Secret:
    """Read a one-line secret from `file`, without surrounding whitespace.

    Args:
        bytes_min: Minimum length. Lower it for a secret that a third party has chosen.

    Raises:
        ConfigError: The file is unreadable, too short, too long, or not one line of printable ASCII
            without spaces.
    """
    try:
        data = config_files.read(file, SECRET_BYTES_MAX + 1)
    except OSError as error:
        raise _make_error(file, f"cannot be read: {error.strerror}") from error
    text = data.strip()
    if len(data) > SECRET_BYTES_MAX or len(text) < bytes_min:
        raise _make_error(file, f"must contain {bytes_min} to {SECRET_BYTES_MAX} characters")
    if any(not 0x21 <= byte <= 0x7E for byte in text):
        raise _make_error(file, "must contain one line of printable ASCII without spaces")
    return Secret(text.decode("ascii"))


def _make_error(file: Path, reason: str) -> ConfigError:
    return ConfigError(f"secret file `{file}` {reason}", faults=(f"`{file}` {reason}",))
