"""The single import point for the native extensions in `neuro._core`.

This module loads the extensions and checks the digest of their interface, so that a missing or
stale build gives one clear error. Each name is loaded on first access, so both forms work:

    from neuro.native import Slab          # loads the extension now
    from neuro import native               # loads nothing; native.Slab loads it
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

from neuro.abi.digest import INTERFACE_DIGEST
from neuro.errors import NativeMismatch, NativeMissing

if TYPE_CHECKING:
    from neuro._core.engine import *
    from neuro._core.frame import *
    from neuro._core.navigation import *
    from neuro._core.object_location_table import *
    from neuro._core.policy_network import *
    from neuro._core.raft_entries import *
    from neuro._core.raft_log_index import *
    from neuro._core.slab import *
    from neuro._core.wal_fsync_thread import *

_LINKED_MODULE = "neuro._core.slab"
_LIBRARY_MODULES = (_LINKED_MODULE, "neuro._core.engine")
"""The modules that call the native library. Clients use only the others, and do not load it."""
_NAMES_BY_MODULE = {
    "neuro._core.slab": (
        "ANY_COOKIE AUTHORIZED_OK BODILESS KEY_BYTES_MAX NO_DIRECT_HIT PAGE_BYTES PREFETCHED "
        "TIME_NEVER VARIANTS Fill Object Simulator Slab SOFT_PURGED TAGGED crc32c "
        "CompiledSite GeoDatabase call_function enable_crash_reports "
        "CACHE_REQUEST_BYTES SAMPLE_REQUESTS_MAX compute_miss_cost pretrained_eviction_weights "
        "purge_enforce purge_sweep watch_changes poll_changes filter_changes "
        "CHANGE_STORED CHANGE_REMOVED CHANGE_REFRESHED slice_key slice_nonce"
    ),
    "neuro._core.wal_fsync_thread": "SyncThread",
    "neuro._core.engine": (
        "ACCESS_RECORD_BYTES OUTCOME_BYPASS OUTCOME_COLLAPSED OUTCOME_ERROR OUTCOME_HIT "
        "OUTCOME_MISS OUTCOME_OBJECT_API OUTCOME_PREFETCHED OUTCOME_REVALIDATED OUTCOME_STALE "
        "WRITE_HIGH_BYTES RequestCountTable BodyEvent ClosedEvent Engine RequestEvent "
        "WritableEvent FetchEvent Origin OriginSet ClientQuota"
    ),
    "neuro._core.raft_entries": "encode_entries pack_entries read_entries",
    "neuro._core.raft_log_index": "ENTRY_OVERHEAD_BYTES LogStore",
    "neuro._core.frame": (
        "DEPTH_MAX FRAME_BYTES_MAX HEADER_BYTES ITEM_COUNT_MAX JSON MSGPACK "
        "FrameDecoder FrameEncoder"
    ),
    "neuro._core.navigation": (
        "CANDIDATES_MAX FEATURE_COUNT HISTORY_MAX INPUT_VERSION SESSION_GAP_S TOKEN_SIZE "
        "SENT_PAGES_MAX SENT_PROBABILITY_MIN "
        "Candidate Navigation NextPages Session Site Url UrlTable pack_inputs set_probabilities"
    ),
    "neuro._core.object_location_table": "ENTRY_BYTES KEY_COUNTERS_ADDRESS MetadataTable",
    "neuro._core.policy_network": "PolicyNetwork",
}
_MODULES = {name: module for module, names in _NAMES_BY_MODULE.items() for name in names.split()}


def __getattr__(name: str) -> object:
    module_name = _MODULES.get(name)
    if module_name is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value: object = getattr(load(module_name), name)
    globals()[name] = value
    return value


def load(module_name: str) -> object:
    """Import a native extension module by name, after checking the library's interface.

    Raises:
        NativeMissing: The module is not built, or cannot be loaded on this host.
        NativeMismatch: The library was built with another interface.
    """
    if module_name in _LIBRARY_MODULES:
        check_interface()
    return _import(module_name)


def load_all() -> None:
    """Import every compiled module now, with the errors of `load`."""
    for module_name in _NAMES_BY_MODULE:
        load(module_name)


def check_interface() -> None:
    """Verify that the native library has the interface that `neuro.abi` was generated from.

    Otherwise the two sides would misread each other's structs.

    Raises:
        NativeMissing: The library cannot be loaded.
        NativeMismatch: The digests of the two interfaces differ.
    """
    found = int(getattr(_import(_LINKED_MODULE), "INTERFACE_DIGEST", 0))
    if found != INTERFACE_DIGEST:
        raise NativeMismatch(
            f"the engine is from another build: its interface has the digest {found:016x}, but "
            f"this package requires {INTERFACE_DIGEST:016x}; run `make generate`, which also "
            "rebuilds it",
            expected=INTERFACE_DIGEST,
            found=found,
        )


def _import(module_name: str) -> object:
    try:
        return importlib.import_module(module_name)
    except ImportError as error:
        raise NativeMissing(
            f"the native module `{module_name}` cannot be loaded ({error}); "
            "build it with `make build`",
            module=module_name,
        ) from error
