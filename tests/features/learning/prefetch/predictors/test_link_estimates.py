"""The probability that a link is used follows the outcomes of earlier estimates."""

import random

import pytest

from tests.support.navigation import Visitors, path_of

LINK_COUNT = 4


def estimate(site, client, page):
    found = site.navigation.estimate_links(client + 1, site.add(page), site.predict(page))
    return {path_of(each.url): each.p for each in found}


def open_new_page(site, client):
    """View a page that no client has seen, and return it with its equally new links."""
    page, *links = (f"/{client}-{number}" for number in range(1 + LINK_COUNT))
    for link in links:
        site.add(link)
    site.link(page, links)
    site.visit(client, [page], 10 * client)
    return page, links


@pytest.mark.parametrize("favorite", range(LINK_COUNT))
def test_position_that_visitors_click_gets_the_highest_estimate(favorite):
    site, generator = Visitors(), random.Random(favorite)
    for client in range(2_000):
        page, links = open_new_page(site, client)
        found = estimate(site, client, page)
        if generator.random() < 0.5:
            site.visit(client, [links[favorite]], 10 * client + 5)
    assert found.pop(links[favorite]) > 0.5
    assert max(found.values(), default=0) < 0.1


def test_visitor_who_has_moved_on_causes_no_estimate():
    site = Visitors()
    page, links = open_new_page(site, 1)
    assert links[0] in estimate(site, 1, page)
    site.visit(1, [links[0]], 15)
    assert estimate(site, 1, page) == estimate(site, 2, page) == {}
