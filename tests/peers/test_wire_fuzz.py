"""Fuzz test of the peer wire format: corrupt input raises only the expected error."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.cache.entry_meta import EntryMeta
from neuro.cache.http_messages import TIME_MAX_S
from neuro.http.headers import Headers
from neuro.peers.inbound_request import PeerRequestError, parse_peer_request
from neuro.peers.protocol import PREFIX_BYTES, PeerFormError, pack_entry, unpack_entry

NOW_S = 1_700_000_000
NEVER = TIME_MAX_S + 1
TIMES = st.integers(0, TIME_MAX_S)


def make_view(**changes: object) -> SimpleNamespace:
    view = SimpleNamespace(
        key=b"http://example.org/",
        status=200,
        headers=b'Content-Type: text/plain\r\nETag: "1"\r\n',
        meta=EntryMeta(request_time_s=NOW_S - 5, response_time_s=NOW_S - 4).to_bytes(),
        body_length=17,
        born=NOW_S - 4,
        expires=NOW_S + 60,
        stale_while_revalidate_s=5,
        stale_if_error_s=6,
        flags=2,
    )
    for name, value in changes.items():
        setattr(view, name, value)
    return view


def head_of(now_s: int = NOW_S, **changes: object) -> bytes:
    return pack_entry(make_view(**changes), 77, now_s)[PREFIX_BYTES:]


@given(
    born=TIMES,
    expires=st.one_of(TIMES, st.just(NEVER)),
    length=st.one_of(st.none(), st.integers(0, 1 << 40)),
    status=st.integers(200, 599),
)
def test_what_is_packed_is_read_again(
    born: int, expires: int, length: int | None, status: int
) -> None:
    view = make_view(born=born, expires=expires, body_length=length, status=status)
    entry = unpack_entry(pack_entry(view, 77, NOW_S)[PREFIX_BYTES:], NOW_S)
    stored = entry.stored
    assert (stored.key, stored.status, stored.body_length) == (view.key, status, length)
    assert (stored.born_s, stored.expires_s, entry.last_modified_s) == (born, expires, 77)
    assert stored.fields.to_bytes() == view.headers
    assert stored.meta.to_bytes() == view.meta


@given(st.integers(-100_000, 100_000))
def test_a_response_is_as_old_by_any_clock(ahead_s: int) -> None:
    entry = unpack_entry(head_of(), NOW_S + ahead_s)
    now_s = NOW_S + ahead_s
    tolerance_s = 2
    assert abs(now_s - entry.stored.born_s - 4) <= tolerance_s
    assert abs(entry.stored.expires_s - now_s - 60) <= tolerance_s
    assert unpack_entry(head_of(expires=NEVER), now_s).stored.expires_s == NEVER


@given(st.data())
def test_corrupt_head_is_reported(data: st.DataObject) -> None:
    head = bytearray(head_of())
    for _ in range(data.draw(st.integers(1, 4))):
        head[data.draw(st.integers(0, len(head) - 1))] = data.draw(st.integers(0, 255))
    try:
        entry = unpack_entry(bytes(head), NOW_S)
    except PeerFormError:
        return
    assert 200 <= entry.stored.status <= 599
    assert 0 <= entry.stored.born_s <= NEVER


def test_every_prefix_of_a_head_is_rejected() -> None:
    head = head_of()
    for length in range(len(head)):
        with pytest.raises(PeerFormError):
            unpack_entry(head[:length], NOW_S)


@given(st.binary(max_size=300))
def test_noise_is_rejected(noise: bytes) -> None:
    with pytest.raises(PeerFormError):
        unpack_entry(noise, NOW_S)


@given(
    st.sampled_from((b"GET", b"PUT", b"get")),
    st.binary(max_size=20),
    st.lists(
        st.tuples(
            st.sampled_from(
                (
                    *(b"host", b"neurocache-question", b"neurocache-asker"),
                    *(b"neurocache-client", b"neurocache-position", b"accept"),
                )
            ),
            st.one_of(st.binary(max_size=12), st.sampled_from((b"lookup", b"fetch", b"1", b"3"))),
        ),
        max_size=8,
    ),
)
def test_peer_request_is_complete_or_rejected(
    method: bytes, target: bytes, lines: list[tuple[bytes, bytes]]
) -> None:
    try:
        request = parse_peer_request(method, target, Headers(lines), node=3, address="127.0.0.1")
    except PeerRequestError:
        return
    assert request.peer_node == 3
    assert request.method == b"GET"
    assert request.target.startswith(b"/")
    assert all(not name.startswith(b"neurocache-") for name, _ in request.headers)
