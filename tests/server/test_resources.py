"""Tests of claiming ports and the data directory, and of the errors on conflicts."""

from __future__ import annotations

import errno
import os
import socket
from typing import TYPE_CHECKING

import pytest

from neuro.errors import AddressInUse, StartError
from neuro.server.startup_resources import DataDirectory, probe_address
from neuro.util.listener import describe_bind_error
from neuro.util.port_owner import find_port_owner
from neuro.util.units import Address

if TYPE_CHECKING:
    from pathlib import Path


def test_a_data_directory_belongs_to_one_node(tmp_path: Path) -> None:
    first, second = DataDirectory(tmp_path / "a" / "b"), DataDirectory(tmp_path / "a" / "b")
    first.open()
    assert (tmp_path / "a" / "b").stat().st_mode & 0o777 == 0o700
    with pytest.raises(StartError, match="in use by another node") as caught:
        second.open()
    assert "--data" in caught.value.hint
    first.close()
    first.close()
    second.open()
    second.close()


def test_a_data_directory_that_is_a_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(StartError, match="cannot use"):
        DataDirectory(tmp_path / "file").open()


def test_a_port_shared_by_its_owner_is_still_taken() -> None:
    with socket.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        address = Address("127.0.0.1", listener.getsockname()[1])
        with pytest.raises(AddressInUse) as caught:
            probe_address(address, "--edge")
    assert caught.value.address == str(address)
    assert f"in use by pid {os.getpid()} (" in caught.value.message
    assert str(address.port) in caught.value.message
    assert "--edge 127.0.0.1:" in caught.value.hint
    probe_address(address, "--edge")


def test_other_bind_errors_are_distinguished() -> None:
    for number, text in ((errno.EACCES, "1024"), (errno.EADDRNOTAVAIL, "no network interface")):
        error = describe_bind_error(OSError(number, ""), Address("10.9.9.9", 80), "--edge")
        assert text in error.hint
        assert not isinstance(error, AddressInUse)


def test_a_port_without_owner_or_with_a_hidden_one_gives_nothing(tmp_path: Path) -> None:
    assert find_port_owner(8080, tmp_path) == ""
    (tmp_path / "net").mkdir()
    row = "0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000 0 0 4711 1"
    (tmp_path / "net" / "tcp").write_text(f"header\n{row}\n", encoding="ascii")
    (tmp_path / "7").mkdir()
    assert find_port_owner(8080, tmp_path) == ""
    (tmp_path / "7" / "fd").mkdir()
    (tmp_path / "7" / "fd" / "3").symlink_to("socket:[4711]")
    (tmp_path / "7" / "comm").write_text("nginx\n", encoding="ascii")
    assert find_port_owner(8080, tmp_path) == "pid 7 (nginx)"
    assert find_port_owner(8081, tmp_path) == ""


def test_a_data_directory_has_a_name_of_its_own_and_keeps_it(tmp_path: Path) -> None:
    names = []
    for place in ("a", "a", "b"):
        directory = DataDirectory(tmp_path / place)
        directory.open()
        names.append(directory.read_name())
        directory.close()
    assert names[0] == names[1] != names[2]
    (tmp_path / "a" / "name").write_bytes(b"\xff\r\nEvil: 1")
    directory = DataDirectory(tmp_path / "a")
    assert directory.read_name() not in names
