"""Tests of configuration revisions: allowed content, attached files and diffs."""

from __future__ import annotations

import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from neuro.config import load_config
from neuro.config.diff import LINES_MAX, diff_revisions
from neuro.config.file_import import OwnText
from neuro.config.option_declaration import (
    CacheEffect,
    collect_file_keys,
    option,
    select_by_effect,
    tables,
)
from neuro.config.revision import Revision, complete_files, gather_files
from neuro.config.sites.site_loader import parse_text, read_sites
from neuro.config.value_types import PATH
from neuro.errors import ConfigError

if TYPE_CHECKING:
    pass


def site(host: str, more: str = "") -> str:
    return f'[[site]]\nhosts = ["{host}"]\norigins = ["http://127.0.0.1:1"]\n{more}'


def find_faults(directory: Path, own: str, text: str) -> tuple[str, ...]:
    (directory / "neurocache.toml").write_text(
        f"[cluster]\njoin = true\npeers = '2=127.0.0.1:1'\n{own}"
    )
    loaded = load_config({"--data": str(directory)}, {}, directory=directory)
    with pytest.raises(ConfigError) as caught:
        loaded.with_shared(
            Revision(text).to_shared_text(directory, "revision 7")
        ).require_dependencies()
    return caught.value.faults


def test_rule_without_declared_effect_or_file_use_is_an_error() -> None:
    @dataclass(frozen=True)
    class Rule:
        file: Path | None = option(PATH, "A file", is_public=True)  # noqa: RUF009 (it makes a field)

    @dataclass(frozen=True)
    class Site:
        rule: tuple[Rule, ...] = tables(Rule)

    with pytest.raises(TypeError, match=r"`Site\.rule` must declare its `CacheEffect`"):
        select_by_effect(Site, CacheEffect.STORED_RESPONSE)
    with pytest.raises(TypeError, match="`file` must declare its `FileUse`"):
        collect_file_keys(Site)


def test_a_revision_reads_no_file_of_the_node(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("the node's own")
    page = f'[[site.error_page]]\nstatus = [404]\nfile = "{tmp_path}/token"\n'
    (fault,) = find_faults(tmp_path, "", site("a.test", page))
    assert "is not part of the revision" in fault


def test_a_file_of_the_node_is_permitted_only_for_the_same_setting(tmp_path: Path) -> None:
    signed = site("a.test", '[[site.signed.key]]\nfile = "signing"\n')
    page = site("b.test", '[[site.error_page]]\nstatus = [404]\nfile = "signing"\n')
    own = OwnText(signed, directory=tmp_path)
    assert own.find_permitted_files(signed) == {"signing": tmp_path / "signing"}
    assert own.find_permitted_files(page) == own.find_permitted_files(signed + page) == {}


def test_the_name_of_a_bundled_certificate_is_not_a_local_path(tmp_path: Path) -> None:
    token = tmp_path / "token"
    revision = Revision(f'[https]\ncertificates = "{token}"\n', {str(token): b"uploaded"})
    shared = revision.to_shared_text(tmp_path / "data", "revision 7")
    located, other = shared.locate(token), shared.locate(Path("token"))
    assert located.is_relative_to(shared.directory)
    assert shared.attach_certificates((located, other)) == (shared.bundled[str(token)], other)


@pytest.mark.parametrize(
    "page",
    [
        '[[site.error_page]]\n"fil\\u0065" = "signing"\n',
        '[[site.error_page]]\n"fil\\U00000065" = "signing"\n',
        # By itself, the text from `[[site]]` on is valid TOML that has the page inside a string.
        'name = """\n[[site]]\na = \'\'\'"""\n[[site.error_page]]\nfile = "signing"\n#\'\'\'\n',
    ],
)
def test_toml_syntax_cannot_hide_the_reuse_of_a_secret(page: str) -> None:
    text = site("a.test", '[[site.signed.key]]\nfile = "signing"\n')
    with pytest.raises(ConfigError, match="contains a secret"):
        complete_files(text + site("b.test", page), {}, Revision(text, {"signing": b"private"}))


@pytest.mark.parametrize("name", ["tls/key.pem", "signing"])
def test_a_secret_that_is_not_at_hand_is_kept_for_its_own_use_alone(name: str) -> None:
    text = '[https]\ncertificates = "./tls"\n'
    text += site("a.test", '[[site.signed.key]]\nfile = "signing"\n')
    stable = Revision(text, {"tls/key.pem": b"private", "signing": b"private"})
    assert complete_files(f"{text}# again\n", {}, stable).files == stable.files
    page = site("b.test", f'[[site.error_page]]\nstatus = [404]\nfile = "{name}"\n')
    for shown in (page, text + page):
        with pytest.raises(ConfigError, match="contains a secret"):
            complete_files(shown, {}, stable)
    assert complete_files(page, {name: b"sorry"}, stable).files == {name: b"sorry"}


def test_a_public_node_may_wait_for_its_certificates_but_not_do_without(tmp_path: Path) -> None:
    (fault,) = find_faults(tmp_path, '[edge]\nbind = "0.0.0.0:443"\n', site("a.test"))
    assert "reachable from other hosts without TLS" in fault


def test_directory_is_attached_completely_and_cannot_escape(tmp_path: Path) -> None:
    (tmp_path / "tls/a").mkdir(parents=True)
    (tmp_path / "tls/a/key.pem").write_bytes(b"key")
    revision = gather_files('[https]\ncertificates = ["./tls/"]\n', tmp_path)
    hostile = Revision(revision.text, {**revision.files, "tls/../../x": b"elsewhere"})
    assert Revision.from_bytes(hostile.to_bytes()).files_under("tls") == {"/a/key.pem": b"key"}


@pytest.mark.parametrize(
    "text",
    [
        site("a.test") + site("b.test", "[[site.bypass]]\n") + site("c.test").rstrip(),
        site("a.test") + '[https]\nredirect = true\n[site.key]\nquery = "none"\n' + site("b.test"),
        site("a.test").replace("[[site]]", "[[ site ]]") + site("b.test"),
        site("a.test", site("b.test").replace("[[site]]", " [[site]]")) + site("c.test"),
        '[origin]\nhost = """\n' + site("a.test") + site("b.test") + '"""\n' + site("c.test"),
        site("a.test") + site("a.test") + site("b.test", "wrong = 1\n"),
        site("a.test").replace("\n", "\r\n") * 2,
        "".join(site(host, '[site.key]\nquery = "none"\n') for host in ("a.test", 'b", "c.test')),
        site("\\u0061.test") + site("\\U00000062.test") + site("no host"),
    ],
)
def test_reading_site_by_site_is_reading_the_whole(text: str) -> None:
    def read(document: dict[str, Any]) -> object:
        return read_sites(document.pop("site"), lambda *path: ".".join(path), Path), document

    assert read(parse_text(text)[0]) == read(tomllib.loads(text))


def test_error_among_many_sites_reports_its_line_number(tmp_path: Path) -> None:
    text = "".join(site(f"s{number}.test") for number in range(2_000))
    faults = find_faults(tmp_path, "", text + site("last.test", "wrong = 1\n[cache]\nwrong = 1\n"))
    assert [fault.partition(";")[0].split(": ") for fault in faults] == [
        ["revision 7:6004", "unknown key `site[2001].wrong`"],
        ["revision 7:6006", "unknown key `cache.wrong`"],
    ]


def test_a_difference_names_the_site_shows_no_file_and_has_an_end() -> None:
    many, rules = "".join(site(f"s{number}.test") for number in range(2_000)), "# a\n# b\n# c\n"
    old = Revision(site("a.test", rules) + many, {"key": b"old secret"})
    new = Revision(site("a.test", rules + "x_cache = true\n") + many, {"key": b"new secret"})
    lines = ["~file key", '@@ hosts = ["a.test"]', " # b", " # c", "+x_cache = true"]
    assert diff_revisions(old, new) == lines
    assert len(diff_revisions(old, Revision(many.replace(":1", ":2")))) == LINES_MAX + 1
