"""A short run of `make soak-disk`, and a check that it detects corruption."""

from __future__ import annotations

import contextlib

import pytest

from neuro.units import Address
from tests.disk.cgroup import why_no_groups
from tests.nodes.recording_origin import RecordingOrigin, whole
from tests.soak import disk
from tests.soak.disk_client import Visitor, Wrong
from tests.soak.disk_site import MIB, PICTURE, Site


@pytest.mark.slow
def test_a_full_cache_serves_every_byte_through_a_kill(capsys: pytest.CaptureFixture[str]) -> None:
    if why := why_no_groups():
        pytest.skip(why)
    words = "--cache-mib 128 --memory-mib 280 --minutes 0.04 --rate 60 --kills 1 --seed 1"
    assert disk.main(words.split()) == 0, capsys.readouterr().out


def test_bytes_of_another_file_version_or_offset_are_found() -> None:
    site = Site(8 * MIB, 1)
    file, other = site.files[PICTURE][:2]
    site.change(file)
    file.version_min = 1
    purged, right = file.places
    with (
        RecordingOrigin() as origin,
        contextlib.closing(Visitor(site, Address("127.0.0.1", origin.port), 1)) as visitor,
    ):
        for place in (other.places[0], purged, right + 1):
            origin.answers[file.path.encode()] = whole(site.pool[place : place + file.length])
            with pytest.raises(Wrong, match="wrong bytes"):
                visitor.read(file, 0, file.length)
            visitor.close()
