"""`make test` must keep at least one end-to-end test of every feature, however long it takes."""

from __future__ import annotations

import importlib

import pytest

from tests.support.features import FEATURES
from tests.support.file_order import LONGEST_FILES
from tests.support.programs import is_extended
from tests.support.repository import ROOT


@pytest.mark.parametrize("feature", FEATURES)
def test_feature_has_a_test_in_the_default_suite(feature: str) -> None:
    file, start = FEATURES[feature]
    if "train" in file:
        pytest.importorskip("torch", reason="the extra `train` is not installed")
    module = importlib.import_module(f"tests.{file.replace('/', '.')}")
    (test,) = (value for name, value in vars(module).items() if name.startswith(f"test_{start}"))
    for owner in (module, test):
        markers = getattr(owner, "pytestmark", [])
        assert not any(map(is_extended, markers if isinstance(markers, list) else [markers]))


def test_files_that_start_first_exist() -> None:
    assert [file for file in LONGEST_FILES if not (ROOT / file).exists()] == []
