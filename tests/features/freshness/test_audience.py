"""The choice of the base URL and the variant for which pages are checked."""

from __future__ import annotations

import pytest

from neuro.features.freshness.rules.audience import HOLD_S_MIN, BaseUrl, Majority

CONFIGURED = b"http://site.test"
LATER_S = 1e6


def visit(base: BaseUrl, url: bytes, clients: range, now_s: float = LATER_S) -> bytes:
    for client in clients:
        base.record_visit(url, client, now_s)
    return base.value


def test_one_client_cannot_outvote_another() -> None:
    majority = Majority()
    majority.record(b"de", 1, 0)
    for _ in range(100):
        majority.record(b"xx", 2, LATER_S)
    assert majority.value == b"de"
    for client in (3, 4):
        majority.record(b"xx", client, LATER_S)
    assert majority.value == b"xx"


def test_one_client_cannot_replace_a_saved_value() -> None:
    majority = Majority(b"de")
    majority.record(b"xx", 1, LATER_S)
    assert majority.value == b"de"


def test_changes_become_rare() -> None:
    majority, changes = Majority(), 0
    for second in range(3_600):
        previous = majority.value
        for client in range(3):
            majority.record(b"%d" % second, client, second)
        changes += majority.value != previous
    assert 1 < changes < 3_600 / HOLD_S_MIN / 10


def test_sitemap_names_the_host_and_visitors_only_its_scheme() -> None:
    base = BaseUrl(CONFIGURED, b"", [8080])
    assert visit(base, CONFIGURED, range(1)) == CONFIGURED
    base.record_listed(b"https://www.site.test")
    assert visit(base, b"http://other.site.test", range(50)) == b"https://www.site.test"
    assert visit(base, b"http://www.site.test", range(50), 2 * LATER_S) == b"http://www.site.test"


def test_no_number_of_clients_can_choose_a_port_once_visitors_use_a_usual_one() -> None:
    base = BaseUrl(CONFIGURED, b"", [8080])
    assert visit(base, CONFIGURED + b":81", range(1), 0) == CONFIGURED
    assert visit(base, CONFIGURED + b":81", range(3), 0) == CONFIGURED + b":81"
    assert visit(base, CONFIGURED + b":8080", range(3, 10)) == CONFIGURED + b":8080"
    assert visit(base, CONFIGURED + b":81", range(100), 2 * LATER_S) == CONFIGURED + b":8080"


def test_site_with_only_wildcards_needs_a_visitor_with_a_host() -> None:
    base = BaseUrl(b"", b"", [8080])
    assert visit(base, b"http://", range(5)) == b""
    assert visit(base, CONFIGURED, range(1)) == CONFIGURED


@pytest.mark.parametrize("visited", [CONFIGURED, b"http://localhost:8000"])
def test_guess_yields_to_the_first_visitor(visited: bytes) -> None:
    base = BaseUrl(b"", b"", [8080], guess=b"http://localhost:8080")
    base.record_listed(b"http://localhost:8080")  # The application lists any requested host.
    assert (base.value, base.is_known) == (b"http://localhost:8080", False)
    assert visit(base, visited, range(1)) == visited


def test_guess_yields_to_the_sitemap_and_to_a_saved_base() -> None:
    base = BaseUrl(b"", b"", [8080], guess=b"http://localhost:8080")
    base.record_listed(CONFIGURED)
    assert (base.value, base.is_known) == (CONFIGURED, False)
    # That may have been the sitemap of the origin's default virtual host.
    assert visit(base, b"http://real.test", range(1)) == b"http://real.test"
    assert BaseUrl(b"", CONFIGURED, [8080], guess=b"http://localhost:8080").value == CONFIGURED


def test_sitemap_that_contradicts_the_visitors_decides_for_good() -> None:
    base = BaseUrl(b"", b"", [8080])
    visit(base, b"http://localhost:8080", range(1), 0)
    base.record_listed(CONFIGURED)
    assert visit(base, b"http://other.invalid", range(100)) == CONFIGURED
    base = BaseUrl(CONFIGURED, b"", [8080])
    assert visit(base, CONFIGURED + b":81", range(100)) == CONFIGURED + b":81"
    base.record_listed(CONFIGURED)
    assert visit(base, CONFIGURED + b":81", range(100), 2 * LATER_S) == CONFIGURED
