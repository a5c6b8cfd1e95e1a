"""Certificates are loaded lazily on first use, but invalid ones are still rejected up front."""

from __future__ import annotations

import ssl
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from neuro.engine.settings import Certificate
from neuro.errors import InvalidArgument
from neuro.features.tls.pem import make_server_certificate
from tests.engine.engine_driver import EngineDriver
from tests.engine.protocols.tls_transports import (
    Rejected,
    Transport,
    over_all_transports,
    visit,
)
from tests.support.certificate_files import Issued, Key, issue

ROOT = issue("root", is_authority=True)
RSA_KEY = rsa.generate_private_key(65_537, 2_048)


def make(name: str, key: Key | None = None, *issuers: Issued) -> Certificate:
    one = issue(name, (*issuers, ROOT)[0], names=(name,), key=key)
    return make_server_certificate(
        [each.certificate for each in (one, *issuers)], one.key, name
    ).served


def get_certificate(
    driver: EngineDriver, transport: Transport, name: str, *, only_rsa: bool = False
) -> bytes:
    """Return the certificate that the server presents for `name`."""
    return visit(transport, driver.engine.port, name=name, only_rsa=only_rsa).certificate


@over_all_transports
def test_only_the_first_certificate_of_a_kind_is_loaded_eagerly(transport: Transport) -> None:
    first, unread, last = (make(f"{name}.test") for name in "abc")
    unread = replace(unread, key_pem=b"no key")
    with EngineDriver() as driver:
        driver.engine.set_certificates([first, unread, last])
        with pytest.raises(Rejected, match="internal_error"):
            get_certificate(driver, transport, "b.test")
        with pytest.raises(InvalidArgument):
            driver.engine.set_certificates([unread, first])
        assert get_certificate(driver, transport, "c.test") == last.chain_pem


def test_a_key_that_does_not_fit_is_rejected_behind_good_ones_of_its_kind() -> None:
    one, other = (issue("b", ROOT, names=("b.test",)) for _ in "12")
    unfit = make_server_certificate([one.certificate], other.key, "b").served
    with EngineDriver() as driver, pytest.raises(InvalidArgument):
        driver.engine.set_certificates([make("a.test"), unfit])


def test_what_may_be_too_weak_is_of_another_kind() -> None:
    middles = [issue("middle", ROOT, is_authority=True, key=key) for key in (None, RSA_KEY)]
    of_rsa = issue("a", issue("root", is_authority=True, key=RSA_KEY))
    alone = issue("a")
    others = [
        make("a.test"),
        make("a.test", ec.generate_private_key(ec.SECP384R1())),
        make("a.test", RSA_KEY),
        *(make("a.test", None, middle) for middle in middles),
        *(
            make_server_certificate([each.certificate], each.key, "a").served
            for each in (of_rsa, alone)
        ),
    ]
    assert len({each.kind for each in others} - {b""}) == len(others)


def test_issuers_of_equal_strength_are_of_one_kind() -> None:
    """The engine loads one certificate of each kind on the event loop."""
    middles = [issue(name, ROOT, is_authority=True) for name in "12"]
    first, second = (make("a.test", None, middle).kind for middle in middles)
    assert first == second != b""


@pytest.mark.slow
@over_all_transports
def test_clients_that_come_at_once_get_their_own_while_tables_change(transport: Transport) -> None:
    served = [make(f"s{number}.test") for number in range(12)]
    with EngineDriver(thread_count=3) as driver, ThreadPoolExecutor(12) as clients:
        for _ in range(2):
            driver.engine.set_certificates(served)
            names = [each for each in served for _ in range(3)]
            shown = clients.map(
                lambda each: get_certificate(driver, transport, each.names[0]), names
            )
            for each, pem in zip(names, shown, strict=True):
                assert pem == each.chain_pem
                driver.engine.set_challenges({})
            served[::2] = [make(each.names[0]) for each in served[::2]]


def test_deferred_hellos_are_handled_in_later_iterations() -> None:
    hello = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(
            ssl.MemoryBIO(), hello, server_hostname="a.test"
        ).do_handshake()
    with EngineDriver(thread_count=1) as driver:
        driver.engine.set_certificates([make("a.test")])
        clients, first = [driver.client() for _ in range(40)], hello.read()
        for client in clients:
            client.send(first)
        assert {client.read_exactly(1) for client in clients} == {b"\x16"}


@pytest.mark.parametrize("transport", [Transport.TLS12, Transport.QUIC])
def test_both_key_types_are_offered_for_an_unloaded_name(transport: Transport) -> None:
    served = [make(name, key) for name in ("a.test", "b.test") for key in (None, RSA_KEY)]
    with EngineDriver() as driver:
        for _ in range(2):
            driver.engine.set_certificates(served)
            assert (
                get_certificate(driver, transport, "b.test", only_rsa=True) == served[3].chain_pem
            )
            assert get_certificate(driver, transport, "b.test") == served[2].chain_pem
