"""Purge rules and the sweep in the slab match the definition, including during fills."""

from __future__ import annotations

import random
import threading

import pytest

from neuro._core.slab import (
    SOFT_PURGED,
    TAGGED,
    TIME_NEVER,
    VARIANTS,
    Slab,
    purge_enforce,
    purge_sweep,
)
from neuro.engine.cache.entry_meta import EntryMeta
from neuro.engine.cache.key import primary_of, variant_key
from neuro.engine.cache.purge_rule import PackedRules, Purge, Selector, pack_rules, parse_selector
from neuro.errors import InvalidArgument
from tests.engine.cache.decisions import variant_suffix

MIB = 1 << 20
HOSTS = ("a.example", "a.example:8080", "ab.example", "b.example")
TAGS = ("t", "t1", "t11", "t.1", "T1", "t*")


def put(slab: Slab, key: bytes, tags: tuple[bytes, ...] = ()) -> None:
    fill = slab.begin_fill(
        key,
        status=200,
        headers=b"A: b\r\n",
        headers_304=b"",
        meta=EntryMeta(tags=tags).to_bytes(),
        body_length=4,
        born=1,
        expires=TIME_NEVER - 1,
        flags=TAGGED if tags else 0,
    )
    fill.write(b"body")
    fill.publish().release()


def enforce(slab: Slab, rules: PackedRules) -> None:
    purge_enforce(slab, rules.text, rules.rules, rules.counts, rules.wall_s)


def sweep(slab: Slab, rules: PackedRules, *, is_dry_run: bool = False) -> int:
    return purge_sweep(slab, rules.text, rules.rules, rules.counts, rules.wall_s, is_dry_run, 3)[0]


def purge_of(*selectors: Selector, is_soft: bool = False) -> Purge:
    return Purge(1, 1_000, is_soft, "test", selectors)


def some_selectors(chance: random.Random) -> list[Selector]:
    host = chance.choice(HOSTS)
    path = "/".join(chance.choice(("", "x", "xy", "z")) for _ in range(chance.randrange(4)))
    return [
        parse_selector(
            *chance.choice(
                (
                    ("url", f"http://{host}/{path}"),
                    ("prefix", f"http://{host}/{path}"),
                    ("host", host),
                    ("tag", chance.choice(TAGS)),
                )
            )
        )
        for _ in range(chance.randrange(1, 8))
    ]


@pytest.mark.parametrize("seed", range(6))
def test_rules_and_sweep_match_the_selectors(seed: int) -> None:
    chance = random.Random(seed)
    slab = Slab(32 * MIB)
    stored: dict[bytes, tuple[bytes, ...]] = {}
    for number in range(400):
        path = "/".join(chance.choice(("", "x", "xy", "z")) for _ in range(chance.randrange(4)))
        key = f"http://{chance.choice(HOSTS)}/{path}?{number}".removesuffix("?0").encode()
        if chance.random() < 0.3:
            suffix = variant_suffix((b"accept", b"x"), (b"4:ab", None))
            key = variant_key(key, chance.randrange(99), suffix) or key
        if chance.random() < 0.1:
            key = b"cache:/cache/" + key
        tags = tuple(tag.encode() for tag in chance.sample(TAGS, chance.randrange(3)))
        put(slab, key, tags)
        stored[key] = tags
    purges = [(purge_of(*some_selectors(chance)), slab.generation()) for _ in range(3)]
    rules = pack_rules(purges)
    gone = {
        key
        for key, tags in stored.items()
        if any(purge.matches(primary_of(key), tags) for purge, _ in purges)
    }
    assert sweep(slab, rules, is_dry_run=True) == len(gone)
    enforce(slab, rules)
    assert {key for key in stored if not _has(slab, key)} == gone
    assert sweep(slab, rules) == len(gone)
    enforce(slab, pack_rules([]))
    assert {key for key in stored if not _has(slab, key)} == gone
    slab.close()


def _has(slab: Slab, key: bytes) -> bool:
    found = slab.acquire(key)
    if found is None:
        return False
    found.release()
    return True


def test_object_stored_after_a_purge_is_not_matched() -> None:
    slab = Slab(32 * MIB)
    put(slab, b"http://h/old")
    rules = pack_rules([(purge_of(parse_selector("all", "")), slab.generation())])
    put(slab, b"http://h/new")
    enforce(slab, rules)
    assert not _has(slab, b"http://h/old")
    assert _has(slab, b"http://h/new")
    assert sweep(slab, rules) == 1
    assert _has(slab, b"http://h/new")
    slab.close()


@pytest.mark.parametrize("is_swept", [False, True])
def test_a_soft_purge_ends_freshness_and_a_refresh_ends_the_mark(is_swept: bool) -> None:
    slab = Slab(32 * MIB)
    put(slab, b"http://h/x")
    purge = purge_of(parse_selector("all", ""), is_soft=True)
    rules = pack_rules([(purge, slab.generation())])
    enforce(slab, rules)
    if is_swept:
        assert sweep(slab, rules) == 1
        enforce(slab, pack_rules([]))
    found = slab.acquire(b"http://h/x")
    assert found is not None
    assert (found.expires, found.flags & SOFT_PURGED) == (1_000, SOFT_PURGED)
    enforce(slab, pack_rules([]))
    found.refresh(5, 9_000, 0, 0)
    assert (found.expires, found.flags & SOFT_PURGED) == (9_000, 0)
    found.release()
    slab.close()


def test_a_sweep_alongside_fills_takes_exactly_the_older_objects() -> None:
    slab = Slab(64 * MIB)
    for number in range(5_000):
        put(slab, b"http://h/%d" % number)
    rules = pack_rules([(purge_of(parse_selector("prefix", "http://h/")), slab.generation())])
    enforce(slab, rules)

    def fill_half() -> None:
        for number in range(0, 5_000, 2):
            put(slab, b"http://h/%d" % number)

    filler = threading.Thread(target=fill_half)
    filler.start()
    sweep(slab, rules)
    filler.join()
    sweep(slab, rules)
    enforce(slab, pack_rules([]))
    assert [number for number in range(5_000) if _has(slab, b"http://h/%d" % number)] == list(
        range(0, 5_000, 2)
    )
    slab.close()


def test_rules_that_do_not_fit_their_text_are_rejected() -> None:
    slab = Slab(32 * MIB)
    good = pack_rules([(purge_of(parse_selector("tag", "t")), 1)])
    with pytest.raises(InvalidArgument):
        purge_enforce(slab, b"", good.rules, good.counts, 1)
    with pytest.raises(InvalidArgument):
        purge_enforce(slab, good.text, good.rules, (1, 1, 1), 1)
    slab.close()


@pytest.mark.parametrize("is_soft", [False, True])
def test_purge_by_key_examines_only_the_objects_of_its_url(is_soft: bool) -> None:
    url, suffixes = b"https://a.example/x", (b"1:a-", b"1:a1:b", b"1:a1:c")
    variants = [variant_key(url, 7, suffix) or b"" for suffix in suffixes[:2]]
    slab = Slab(16 * MIB)
    meta = EntryMeta(is_marker=True, nonce=7, vary_names=(b"a",), variants=suffixes).to_bytes()
    empty = {"status": 200, "headers": b"", "headers_304": b"", "body_length": 0, "born": 1}
    slab.begin_fill(url, meta=meta, expires=TIME_NEVER, flags=VARIANTS, **empty).publish().release()  # type: ignore[arg-type]
    for key in (*variants, *(b"%b%d" % (url, number) for number in range(1_000))):
        put(slab, key)
    purge = purge_of(parse_selector("url", url.decode()), is_soft=is_soft)
    rules = pack_rules([(purge, slab.generation())])

    arguments = (slab, rules.text, rules.rules, rules.counts, rules.wall_s, False, 0)
    assert purge_sweep(*arguments, is_by_key=True)[:3] == (2, 8, 3)

    for found in (slab.acquire(key) for key in variants):
        assert (found and bool(found.flags & SOFT_PURGED)) is (is_soft or None)
        if found is not None:
            found.release()
    slab.close()
