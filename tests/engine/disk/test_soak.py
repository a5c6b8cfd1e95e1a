"""A short run of `make soak NAME=disk`, and a check that it detects corruption."""

from __future__ import annotations

import contextlib
import tempfile
from pathlib import Path

import pytest

from neuro.util.units import Address
from tests.engine.disk.cgroup import cgroup_skip_reason
from tests.soak.stress.runner import run_workload
from tests.soak.stress.workloads.disk import Disk
from tests.soak.stress.workloads.disk_client import CheckingClient, WrongResponse
from tests.soak.stress.workloads.disk_site import MIB, PICTURE, Site
from tests.support.recording_origin import RecordingOrigin, build_response


@pytest.mark.slow
def test_a_full_cache_serves_every_byte_through_a_kill() -> None:
    if why := cgroup_skip_reason():
        pytest.skip(why)
    workload = Disk(requests=150, rate=60, cache_mib=128, memory_mib=280, kills=1)
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:  # pytest's may be on tmpfs.
        assert run_workload(workload, 1, Path(directory)).failures == []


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
