"""The directory and socket origins of a configuration, and the files that they must not publish."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.config.overrides import SITE_FLAG, resolve_arguments
from neuro.config.schema import OPTIONS
from neuro.config.sites.schema import SITE_FILE_KEYS
from neuro.config.value_types import ORIGIN_OR_DIRECTORY, directory_of, socket_of
from neuro.errors import UnitError
from neuro.util.served_directory import DIRECTORIES_MAX, ServedDirectory, ServedSocket

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from neuro.config.schema import Config

PERMIT_KEY: Final = "node.directories"
_KERNEL_DIRECTORIES: Final = ("/proc", "/sys")

Directories = dict[tuple[str, str], ServedDirectory]
"""Directory origins by URL and fallback."""


def collect_directories(config: Config) -> Directories:
    """Return the directory origins of all sites and routes, without reading the file system."""
    paths = {
        (entry.url, entry.fallback): path
        for site in config.sites
        if site.has_local_origins
        for each in (site, *site.route)
        for entry in each.origins
        if (path := directory_of(entry.url))
    }
    if not paths:
        return {}
    data_dir, permitted = config.node.data_dir, tuple(map(str, config.node.directories))
    files = {str(file) for file in _list_private_files(config) if not file.is_relative_to(data_dir)}
    protected = (str(data_dir), *sorted(files), *_KERNEL_DIRECTORIES)
    return {key: ServedDirectory(path, key[1], permitted, protected) for key, path in paths.items()}


def restrict_socket(config: Config, url: str) -> ServedSocket | None:
    """Return the socket of a `unix:` origin with the node's restrictions; None for other URLs."""
    path = socket_of(url)
    return ServedSocket(path, tuple(map(str, config.node.directories))) if path else None


def find_directory_limit_error(config: Config) -> str | None:
    """Return an error message if the sites have too many directory origins."""
    if len(collect_directories(config)) <= DIRECTORIES_MAX:
        return None
    fix = "use their parent directory in routes with a `base_path`"
    return f"origins: the directories exceed the limit of {DIRECTORIES_MAX}; {fix}"


def list_argument_paths(
    flags: Mapping[str, str], environ: Mapping[str, str]
) -> Iterator[tuple[Path, str]]:
    """Yield each directory or socket origin of the flags or the environment, with its source."""
    sites = flags.get(SITE_FLAG, "").splitlines()
    origins = [(site.partition("=")[2], SITE_FLAG) for site in sites]
    layers = resolve_arguments(flags, environ)
    origins += [each["origin.url"] for each in layers if "origin.url" in each][-1:]
    for text, source in origins:
        with contextlib.suppress(UnitError):  # The loader reports it.
            url = ORIGIN_OR_DIRECTORY.parse(text)
            if path := directory_of(url) or socket_of(url):
                yield Path(path), source


def _list_private_files(config: Config) -> Iterator[Path]:
    yield from config.private_files
    for option in OPTIONS:
        if option.kind.is_path and option.path != PERMIT_KEY:
            value = getattr(getattr(config, option.section), option.attribute)
            values = value if isinstance(value, tuple) else (value,)
            yield from (each for each in values if isinstance(each, Path))
    for site in config.sites:
        yield from (file for key, _, file in site.files if SITE_FILE_KEYS[key].is_secret)
