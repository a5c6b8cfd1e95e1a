"""The cache sizes that `config init`, `up` and `join` write into a new configuration file."""

import sys
from collections.abc import Container
from pathlib import Path

from neuro.config import cache_sizing
from neuro.util import file_status
from neuro.util.units import format_size_rounded


def choose_cache_options(data_dir: Path, given: Container[str]) -> dict[str, int]:
    """Print how large the cache will be, and return the options that set it, in bytes.

    Args:
        given: Paths of the options that the operator has set. A size among them is left alone.
    """
    if "node.cache_size" in given or "node.memory" in given:
        return {}
    try:
        file_status.exists(data_dir / cache_sizing.ARENA_FILE_NAME)
    except OSError as error:  # There may be a cache, which a chosen size would shrink.
        print(
            f"warning: no cache size chosen: cannot read {data_dir}: {error.strerror}",
            file=sys.stderr,
        )
        return {}
    if existing_bytes := cache_sizing.read_existing_size_bytes(data_dir):
        size = format_size_rounded(existing_bytes)
        print(
            f"the cache in {data_dir} keeps its size of {size}; set `node.cache_size` to change it",
            file=sys.stderr,
        )
        return {}
    size_bytes, memory_bytes = cache_sizing.choose_installed_sizes(data_dir)
    free = format_size_rounded(cache_sizing.read_free_bytes(data_dir))
    print(
        f"the cache gets {cache_sizing.describe_sizes(size_bytes, memory_bytes)} ({free} free for "
        f"{data_dir})\nto change that, edit `node.cache_size` and `node.memory`",
        file=sys.stderr,
    )
    return {"node.cache_size": size_bytes, "node.memory": memory_bytes}
