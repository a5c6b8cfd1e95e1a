"""What the counts learn from sessions, their resistance to poisoning, and their file."""

from __future__ import annotations

import random
import tracemalloc
from array import array
from pathlib import Path

import msgpack
import pytest

from neuro import native
from neuro.features.learning.counts import table_file
from neuro.features.learning.counts.table_file import FILE_NAME, TableFile
from tests.support.navigation import HOST, Visitors, path_of, teach


def list_candidates(site: Visitors, *history: str) -> list[str]:
    return [path_of(url) for url, _ in site.predict(*history).rank()]


def test_page_predicts_its_subresources_and_the_page_after_them() -> None:
    following = [*(f"/{number}.png" for number in range(14)), "/b"]
    site = teach(["/a", *following])
    found = site.visit(99, ["/a"], 60)
    assert set(found) == set(following)
    assert min(found.values()) > 0.9
    assert site.count_next("/a") == {"/b": 20}


def test_url_of_a_single_client_is_never_a_candidate() -> None:
    site = teach(["/a", "/own"], clients=1)
    assert site.visit(0, ["/a", "/own", "/a"], 3_600) == {}
    assert site.visit(1, ["/a"], 3_700) == {}
    assert list_candidates(site, "/own", "/a") == []
    site.visit(2, ["/own"], 3_700)
    assert "/own" in site.visit(3, ["/a"], 3_800)


def test_click_of_a_single_client_has_no_effect_on_its_rank() -> None:
    site = Visitors()
    for client, path in enumerate(["/a", "/x", "/y"] * 2):
        site.visit(client, [path])
    for day in range(20):
        site.visit(50, ["/a", "/y"], 86_400 * day)
    assert site.count_next("/a") == {"/y": 1}
    site.visit(51, ["/a", "/x"], 86_400 * 20)
    site.visit(52, ["/a", "/x"], 86_400 * 20)
    assert list_candidates(site, "/a")[0] == "/x"


def test_unlisted_url_that_several_clients_open_is_not_revealed() -> None:
    site = teach(["/share/b", "/home"])
    site.visit(99, ["/share/a"])
    assert list_candidates(site, "/share/a") == ["/home"]
    assert list_candidates(site, "/home") == []


def test_variant_of_another_type_keeps_the_counts() -> None:
    site = teach(["/a", "/b"])
    assert site.objects.add(HOST + b"/a", is_document=False).is_document
    assert site.count_next("/a") == {"/b": 20}


def test_new_page_is_followed_by_its_links_to_known_pages() -> None:
    site = Visitors()
    site.visit(1, ["/first", "/style.css", "/unlinked"])
    site.visit(2, ["/second"])
    site.link("/new", ["/unknown", "/first", "/style.css", "/second"])
    assert list_candidates(site, "/new") == ["/first", "/second"]


def test_clicks_on_other_pages_teach_which_shape_of_link_is_followed() -> None:
    site, page, links = Visitors(), "", list[str]()
    for number in range(30):
        links = [f"/tag/t{number}", f"/2024/{number}/post-{chr(97 + number % 26)}/"]
        site.visit(1_000 + number, links, pause_s=3_600)
        site.link(page := f"/article/{chr(97 + number % 26)}{number}", links)
        if number < 29:
            site.visit(number, [page, links[1]], 7_200)
    linked = [path for path in list_candidates(site, page) if path in links]
    assert linked == links[::-1]


def test_pages_of_another_host_are_no_candidates() -> None:
    site = Visitors()
    other = site.objects.add(b"http://other.test/b", is_document=True)
    for client in range(1, 9):
        site.navigation.record(client, site.add("/a"), 0)
        site.navigation.record(client, other, 1)
    assert list_candidates(site, "/a") == []


def test_session_ends_after_half_an_hour_of_silence() -> None:
    site = teach(["/a"])
    site.visit(1, ["/b"], 3_600)
    assert site.count_next("/a") == {}


def test_one_client_cannot_outweigh_the_others() -> None:
    site = teach(["/a", "/b"])
    site.visit(666, [path for number in range(1_000) for path in ("/a", f"/evil/{number % 200}")])
    assert sum(site.count_next("/a").values()) <= 20 + 6
    assert list_candidates(site, "/a") == ["/b"]
    assert site.visit(99, ["/a"], 2_100)["/b"] > 0.9


def test_scan_of_new_urls_does_not_flush_the_table() -> None:
    site = teach(["/a", "/b"], table_bytes=128 << 10)
    for number in range(2_000):
        for client in (666, 667):
            site.visit(client, [f"/scan/{number}"], number)
    assert len(site.urls) < 200
    assert site.count_next("/a") == {"/b": 20}


def test_client_that_works_through_a_list_is_followed_by_name() -> None:
    site, names = Visitors(), [f"/list/{number}.gif" for number in range(40)]
    for client, name in enumerate(names * 2):
        site.visit(client, [name])
    assert names[36] not in site.visit(998, names[::5])
    assert set(names[20:28]) <= set(site.visit(999, names[:20]))


def test_estimates_that_do_not_come_true_are_discounted() -> None:
    """Each pair of pages occurs once by chance, and never again."""
    site, found = Visitors(), []
    for at in range(600):
        site.visit(3 * at, [f"/a{at}", f"/b{at}"], 1_000 * at)
        site.visit(3 * at + 1, [f"/b{at}"], 1_000 * at)
        found.append(site.visit(3 * at + 2, [f"/a{at}"], 1_000 * at + 500).get(f"/b{at}", 0))
    assert found[-1] < found[0] / 2


def test_horizon_follows_the_ttls_of_the_objects_that_are_missed() -> None:
    site = Visitors()
    short, long = site.add("/short.js"), site.add("/long.js")
    short.ttl_s, long.ttl_s = 30, 365 * 86_400
    for number in range(20_000):
        site.navigation.record(number + 1, long if number % 20 else short, number)
    assert 20 < site.navigation.horizon_s < 40
    for number in range(20_000):
        site.navigation.record(number + 1, long, number)
    assert site.navigation.horizon_s > 60


@pytest.mark.slow
def test_bounds_hold_for_random_traffic() -> None:
    rng, site, now_s = random.Random(0), Visitors(96 << 10), 0.0
    forms = (
        "/p{}",
        "/P{}.js",
        "/{}/",
        "//{0}//?{0}",
        "?{}",
        "/é.{}/a/b/c/d/e",
        "/" + "9" * 300 + "{}",
    )

    def draw() -> str:
        return rng.choice(forms).format(int(rng.paretovariate(0.5)))

    for _ in range(5_000):
        now_s += rng.choice([0, 0.1, 5, 100]) if rng.random() < 0.99 else rng.choice([-1e9, 1e9])
        site.link(path := draw(), {draw() for _ in range(rng.choice([0, 0, 0, 9, 300]))})
        found = site.visit(client := rng.randrange(40), [path], abs(now_s))
        assert all(0 < p <= 1 for p in found.values())
        if (pages := site.navigation.predict_pages([site.add(draw()).key_hash], True)) is not None:
            assert all(
                abs(x) < 10 for part in native.pack_inputs([pages]) for x in array("f", part)
            )
            assert sum(p for _, p in pages.rank()) <= 1
        assert site.urls.size_bytes < site.urls.bytes_max + (16 << 10)
        assert site.navigation.session_count <= 16
        if rng.random() < 0.02:
            site.urls.remove(site.add(path))
            assert site.navigation.forget_client(client + 1) or not site.add(path).key
    for url in site.urls.list_urls():
        site.urls.remove(url)
    assert (site.urls.size_bytes, site.urls.list_shared()) == (0, [])


# -- The file


async def open_file(directory: Path, site: Visitors) -> TableFile:
    file = TableFile(directory, site.urls, site.objects)
    await file.load()
    return file


async def test_file_has_no_personal_or_erased_url(tmp_path: Path) -> None:
    site = teach(["/a", "/b", "/secret"])
    site.visit(77, ["/a", "/personal"])
    assert await (await open_file(tmp_path, site)).erase((HOST + b"/sec",)) == 1
    for text in (b"secret", b"personal"):
        assert text not in (tmp_path / FILE_NAME).read_bytes()
    await open_file(tmp_path, restored := Visitors())
    for other in (1, 2):  # A new URL must not inherit the counts of a removed one.
        restored.visit(other, ["/new"])
    assert restored.count_next("/a") == {"/b": 20}
    assert restored.count_next("/b") == {}
    expected = site.visit(99, ["/a"], 9)["/b"]
    assert restored.visit(99, ["/a"], 9)["/b"] == pytest.approx(expected, abs=0.01)
    await open_file(tmp_path, narrowed := Visitors(excluded=("*/b",)))
    assert narrowed.count_next("/a") == {}


@pytest.mark.slow
async def test_save_makes_no_copy_of_the_table(tmp_path: Path) -> None:
    site, count = Visitors(), 4_000
    for number in range(count):
        url = site.objects.add(HOST + b"/%d/" % number + b"page/" * 40, is_document=False)
        site.urls.restore_url(url, [1] * 8)
    file = await open_file(tmp_path, site)
    file.is_unsaved = True
    tracemalloc.start()
    try:
        assert await file.save()
        assert tracemalloc.get_traced_memory()[1] < (tmp_path / FILE_NAME).stat().st_size / 2
    finally:
        tracemalloc.stop()
    await open_file(tmp_path, restored := Visitors())
    assert len(restored.urls) == count


async def test_damaged_file_is_ignored_and_replaced(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    numbers = [1, 0, 0, 0, 0, 0, 0, 0]
    for row in (
        7,
        [HOST + b"/a", True, -1, 0, 1, numbers, []],
        [HOST + b"/a", True, 0, float("nan"), 1, numbers, []],
        [HOST + b"/a", True, 0, 0, 1, numbers[1:], []],
        [HOST + b"/a", True, 0, 0, 1, numbers, [[[0, 1, -1]]]],
        [HOST + b"/a", True, 0, 0, [], numbers, []],
        None,
    ):
        table_file._write_body(tmp_path / FILE_NAME, [msgpack.packb(row)])
        if row is None:
            (tmp_path / FILE_NAME).write_bytes(b"neurocache")
        caplog.clear()
        file = await open_file(tmp_path, Visitors())
        assert caplog.messages == ["unreadable file renamed"], row
        assert await file.save()
        caplog.clear()
        await open_file(tmp_path, Visitors())
        assert not caplog.messages
