"""The list of checked pages for an in-process edge, whose watchers do not run."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.abi import calls
from neuro.abi.encoding import encode
from neuro.abi.records import Publication
from neuro.cluster.metadata.control_plane_interfaces import hash_key
from neuro.engine.checked_pages import CheckedList, CheckedPages, encode_page
from tests.support.peer_cluster import SITE_KEY

if TYPE_CHECKING:
    from tests.support.edge import Edge


def publish_list(edge: Edge, *paths: bytes) -> None:
    """Give the engine the pages that the site's background checks request."""
    flags = {"is_ttl_final": False, "is_stable": True}
    pages = (
        encode_page(hash_key(SITE_KEY + path), cutoff_ms=0, variant=None, **flags) for path in paths
    )
    checked = CheckedList(pages=b"".join(pages))
    [title] = edge.service.sites.titles
    site_id = edge.service.sites.find_id(title)
    lists = CheckedPages(edge.service.engine)
    lists.set_list(site_id, checked, 0)
    lists.set_publication(site_id, encode(Publication(calls.hash_targets(paths), robots=[])))
