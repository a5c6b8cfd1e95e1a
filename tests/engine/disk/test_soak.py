"""A short run of `make soak NAME=disk`, and a check that it detects corruption."""

from __future__ import annotations

import contextlib

import pytest

from neuro.util.units import Address
from tests.engine.disk.cgroup import cgroup_skip_reason
from tests.soak import disk
from tests.soak.disk_client import CheckingClient, WrongResponse
from tests.soak.disk_site import MIB, PICTURE, Site
from tests.support.recording_origin import RecordingOrigin, build_response


@pytest.mark.slow
def test_a_full_cache_serves_every_byte_through_a_kill(capsys: pytest.CaptureFixture[str]) -> None:
    if why := cgroup_skip_reason():
        pytest.skip(why)
    args = "--cache-mib 128 --memory-mib 280 --minutes 0.04 --rate 60 --kills 1 --seed 1"
    assert disk.main(args.split()) == 0, capsys.readouterr().out


def test_bytes_of_another_file_version_or_offset_are_found() -> None:
    site = Site(8 * MIB, 1)
    file, other = site.files[PICTURE][:2]
    site.change(file)
    file.version_min = 1
    purged, right = file.offsets
    with (
        RecordingOrigin() as origin,
        contextlib.closing(CheckingClient(site, Address("127.0.0.1", origin.port), 1)) as visitor,
    ):
        for place in (other.offsets[0], purged, right + 1):
            origin.responses[file.path.encode()] = build_response(
                site.pool[place : place + file.length]
            )
            with pytest.raises(WrongResponse, match="wrong bytes"):
                visitor.read(file, 0, file.length)
            visitor.close()
