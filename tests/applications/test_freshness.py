"""With only a recipe, every change of a real application appears within a minute.

These tests run in real time and mostly wait. `pytest -rP` shows the measured times.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.applications import editors
from tests.applications.deployment import open_deployment
from tests.applications.scenario import Scenario

if TYPE_CHECKING:
    pass

pytestmark = [pytest.mark.slow, pytest.mark.real_deadlines, pytest.mark.needs("nginx")]


@pytest.mark.parametrize(
    "name", ["wordpress", "ghost", "mediawiki", "wagtail", "static", "jekyll", "headless"]
)
def test_every_change_appears_in_time(name: str) -> None:
    application: editors.Application = getattr(editors, name.upper())
    with open_deployment() as site:
        scenario = Scenario(site, application)
        scenario.start()
        for change in application.change(site):
            scenario.follow(change)
        assert not scenario.problems
