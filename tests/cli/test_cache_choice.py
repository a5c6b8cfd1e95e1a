"""`config init`, `up` and `join` size a new cache from the free disk space."""

import errno
import shutil
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest

from neuro.cli.main import main
from neuro.config import cache_sizing, load_config
from tests.cli.hosts import find_tokens

MIB, GIB = 1 << 20, 1 << 30


@pytest.fixture(autouse=True)
def machine(monkeypatch, tmp_path):
    machine = SimpleNamespace(free=40 * GIB, memory=4 * GIB, is_tmpfs=False)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: machine)
    monkeypatch.setattr(cache_sizing, "read_memory_limit_bytes", lambda: machine.memory)
    monkeypatch.setattr(cache_sizing, "is_memory_backed", lambda _: machine.is_tmpfs)
    return machine


def init(*args):
    assert main(["config", "init", *args]) == 0
    return load_config({}, {}, config_file=Path("neurocache.toml")).config.node


def make_cache(data_dir, size_bytes):
    data_dir.mkdir(parents=True)
    with (data_dir / "arena").open("wb") as file:
        file.truncate(size_bytes)


@pytest.mark.parametrize(
    ("free", "memory", "size", "in_memory"),
    [
        (40 * GIB, 4 * GIB, 8 * GIB, GIB),
        (20 * GIB, 950 * MIB, 4 * GIB, 128 * MIB),
        (20 * GIB, 400 * MIB, 4 * GIB, 95 * MIB),
        (4_000 * GIB, 256 * GIB, 16 * GIB, 4 * GIB),
        (3 * GIB, 16 * GIB, 512 * MIB, 512 * MIB),
        (0, 4 * GIB, 64 * MIB, 64 * MIB),
    ],
)
def test_new_cache_follows_the_disk_and_the_memory(machine, free, memory, size, in_memory):
    machine.free, machine.memory = free, memory
    node = init()
    assert (node.cache_size_bytes, node.memory_bytes) == (size, in_memory)


@pytest.mark.parametrize("flags", ["", "--all", "--for wordpress", "--id 2"])
def test_every_kind_of_file_gets_the_sizes_that_are_printed(capsys, flags):
    node = init(*flags.split())
    assert (node.cache_size_bytes, node.memory_bytes) == (8 * GIB, GIB)
    assert "8 GiB on disk, up to 1 GiB of it also in memory" in capsys.readouterr().err


def test_cache_on_tmpfs_is_limited_by_the_memory(machine):
    machine.is_tmpfs = True
    node = init()
    assert node.cache_size_bytes == node.memory_bytes == 512 * MIB


def test_existing_cache_keeps_its_size(capsys, tmp_path):
    make_cache(tmp_path / "data", 300 * MIB)
    node = init(f"--data={tmp_path}/data")
    assert (node.cache_size_bytes, node.memory_bytes) == (300 * MIB, None)
    assert "keeps its size of 300" in capsys.readouterr().err


def test_cache_that_the_user_cannot_see_is_not_resized(capsys, tmp_path, monkeypatch):
    make_cache(tmp_path / "data", 100 * GIB)
    stat = Path.stat

    def deny_cache(path, **options):
        if path.name == "arena":
            raise PermissionError(errno.EACCES, "Permission denied")
        return stat(path, **options)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", deny_cache)
        assert main(["config", "init", f"--data={tmp_path}/data"]) == 0
    config = load_config({}, {}, config_file=Path("neurocache.toml")).config
    assert config.node.cache_size_bytes == 100 * GIB
    assert "Permission denied" in capsys.readouterr().err


@pytest.mark.parametrize("flag", ["--cache-size", "--memory"])
def test_size_from_a_flag_is_kept(flag):
    assert init(flag, "100MiB").cache_size_bytes == 100 * MIB


def test_size_from_the_environment_is_not_contradicted(monkeypatch):
    monkeypatch.setenv("NEUROCACHE_MEMORY", "100MiB")
    init()
    assert "node" not in tomllib.loads(Path("neurocache.toml").read_text())


def test_printed_site_can_be_appended_to_a_file(capsys):
    init()
    capsys.readouterr()
    assert main(["config", "init", "-", "--for", "wordpress"]) == 0
    with Path("neurocache.toml").open("a") as file:
        file.write(capsys.readouterr().out)
    assert main(["config", "validate"]) == 0


@pytest.mark.slow
def test_each_member_chooses_its_size_and_names_an_unused_cache(machine, tmp_path, new_host):
    first, second = new_host(), new_host()
    for host in (first, second):
        at = host.words.index("--cache-size")
        del host.words[at : at + 2]
    make_cache(tmp_path / "packaged", 300 * MIB)
    first.place.mkdir()
    first.file.write_text(f'node.data_dir = "{tmp_path}/packaged"\n')
    machine.free, machine.memory = GIB, 512 * MIB

    said = first.up("http://127.0.0.1:1")
    assert "256 MiB on disk" in said
    assert f"{tmp_path}/packaged/arena" in said
    machine.free = 512 * MIB
    assert "128 MiB on disk" in second.run("join", find_tokens(said)[0])
    sizes = [(host.place / "data/arena").stat().st_size for host in (first, second)]
    assert sizes == [256 * MIB, 128 * MIB]
    assert (tmp_path / "packaged/arena").exists()
