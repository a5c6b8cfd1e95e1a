"""The rules for which directories, names and Unix sockets a node may publish.

The configuration loader applies them to report errors early. The file server applies them again to
the directory that it has opened, because a symbolic link can change at any time.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

DIRECTORIES_MAX: Final = 32
"""Limit on the directory origins of a node, because each needs a process."""
CONNECTIONS_MAX: Final = 2_048
"""Limit on the concurrent requests to a directory origin, because each buffers part of a file."""
_NOT_PERMITTED: Final = (
    "is not permitted; add it, or the target of its link, to `node.directories` in the node's own "
    "file (such as `./neurocache.toml`), and run `neurocache ctl config reload`"
)


def is_hidden(names: Iterable[str]) -> bool:
    """Whether a path has a segment that starts with a dot, other than `.well-known` (RFC 8615)."""
    return any(name.startswith(".") and name != ".well-known" for name in names)


class ServedDirectory(NamedTuple):
    """A directory origin, with the node's restrictions. Links in the paths are not resolved."""

    path: str
    fallback: str
    """The file for missing pages, as a URL path; empty if there is none."""
    permitted: Sequence[str]
    protected: Sequence[str]
    """Files and directories that it must neither contain nor be part of."""

    def find_error(self, resolved: Path | None = None) -> str | None:
        """Return why the directory must not be served, or None. It does not have to exist.

        Args:
            resolved: The real path of the directory, if the caller has opened it.
        """
        root = resolved or _resolve(self.path)
        if not _is_permitted(root, self.permitted):
            return f"the directory `{self.path}` {_NOT_PERMITTED}"
        for path in map(_resolve, self.protected):
            if path.is_relative_to(root) or root.is_relative_to(path):
                return f"the directory `{self.path}` would publish `{path}`; move one of them"
        return None


class ServedSocket(NamedTuple):
    """The Unix socket of an origin, with the node's restrictions. Links are not resolved."""

    path: str
    permitted: Sequence[str]

    def find_error(self) -> str | None:
        """Return why the socket must not be an origin, or None. It does not have to exist."""
        if _is_permitted(_resolve(self.path), self.permitted):
            return None
        return f"the socket `{self.path}` {_NOT_PERMITTED}"


def _is_permitted(resolved: Path, permitted: Sequence[str]) -> bool:
    return any(
        resolved.is_relative_to(parent) and not is_hidden(resolved.relative_to(parent).parts)
        for parent in map(_resolve, permitted)
    )


def _resolve(path: str) -> Path:
    return Path(os.path.realpath(path))  # Unlike `Path.resolve`, this accepts a loop of links.
