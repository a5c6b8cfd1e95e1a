"""The bucket recipe in front of a stand-in S3 server. tests/applications/buckets has the real servers."""

from __future__ import annotations

import pytest

from tests.applications.buckets.stand_in import run_stand_in
from tests.applications.harness import Site

pytestmark = pytest.mark.slow


def test_objects_are_cached_for_all_clients_until_a_purge(site: Site) -> None:
    with run_stand_in(site.port) as server:
        server.key_id = "YOUR_KEY_ID"
        server.put("my-site/docs/index.html", b"first", "")
        assert site.shared("/docs/", cookie="session=1") == "first"
        server.put("my-site/docs/index.html", b"second", "")
        assert site.shared("/docs/") == "first"
        site.purge_by_hand()
        assert site.shared("/docs/") == "second"


def test_object_that_was_uploaded_without_a_type_is_cached(site: Site) -> None:
    with run_stand_in(site.port) as server:
        server.key_id = "YOUR_KEY_ID"
        server.put("my-site/a.jpg", b"image", "")
        assert site.shared("/a.jpg") == "image"
