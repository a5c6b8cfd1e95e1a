"""Error and warning output: a one-sentence message, followed by a suggested fix on its own line.

All of it goes to stderr, because stdout is reserved for data.
"""

from __future__ import annotations

import contextlib
import re
import sys
from typing import TYPE_CHECKING, Any, Final, TextIO, cast

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

_ESCAPED_CONTROLS: Final = {
    code: f"\\x{code:02x}" for code in (*range(0x20), *range(0x7F, 0xA0)) if chr(code) not in "\t\n"
}
_SECRET: Final = re.compile(r"(?<=\bnc1_)[\w-]{16,}|(?<=://)[^\s/@:`]*:[^\s/`]+(?=@)")
"""A join token, or the user name and password in a URL."""


class _EscapingStream:
    """A text stream that writes control characters as `\\xNN`, except tabs and line ends."""

    def __init__(self, stream: TextIO) -> None:
        self.unescaped = stream

    def write(self, text: str) -> int:
        lines = (line.translate(_ESCAPED_CONTROLS) for line in text.split("\r\n"))
        self.unescaped.write("\r\n".join(lines))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.unescaped, name)


@contextlib.contextmanager
def escaping_output() -> Iterator[None]:
    """Escape control characters on stdout and stderr, so no server controls the terminal."""
    with (
        contextlib.redirect_stdout(cast("TextIO", _EscapingStream(sys.stdout))),
        contextlib.redirect_stderr(cast("TextIO", _EscapingStream(sys.stderr))),
    ):
        yield


def unescaped(stream: TextIO) -> TextIO:
    """Return the stream behind `escaping_output`, for the program's own terminal codes."""
    return cast("TextIO", getattr(stream, "unescaped", stream))


def sanitize(text: object) -> str:
    """Hide secrets and escape control characters: errors repeat arguments and end up in logs."""
    return _SECRET.sub("***", str(text)).translate(_ESCAPED_CONTROLS)


def print_error(message: str, hint: str = "") -> None:
    """Print `error: MESSAGE` on stderr, followed by `  try: HINT` if there is a hint."""
    print(f"error: {sanitize(message)}", file=sys.stderr)
    if hint:
        print(f"  try: {sanitize(hint)}", file=sys.stderr)


def print_detail(text: str) -> None:
    """Print one detail line on stderr, below an error message."""
    print(f"  {sanitize(text)}", file=sys.stderr)


def print_warnings(warnings: Iterable[str]) -> None:
    """Print each non-fatal warning on its own line on stderr."""
    for text in warnings:
        print(f"warning: {text}", file=sys.stderr)
