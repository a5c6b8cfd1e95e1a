"""The lazy loader of the native extensions, and the exception hierarchy."""

from __future__ import annotations

import inspect
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from neuro import errors, native
from neuro.abi.digest import INTERFACE_DIGEST
from neuro.errors import NativeMismatch, NativeMissing
from neuro.util.clock import SystemClock
from neuro.util.invariants import InvariantError, check
from tests.support.manual_clock import ManualClock

TYPES = [
    value
    for value in vars(errors).values()
    if inspect.isclass(value) and issubclass(value, errors.NeuroCacheError)
]


def test_importing_the_loader_loads_no_extension() -> None:
    program = (
        "import sys; import neuro.native; print(*[m for m in sys.modules if 'neuro._core' in m])"
    )
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert result.stdout.strip() == ""


def test_every_name_that_the_product_uses_is_exported() -> None:
    """Type checkers accept every name of the stubs, even if the loader does not list it."""
    used = set()
    for file in Path(native.__file__).parent.rglob("*.py"):
        text = file.read_text(encoding="utf-8")
        if re.search(r"from neuro import .*\bnative\b", text):
            used.update(re.findall(r"(?<![.\w])native\.(\w+)", text))
        for names in re.findall(r"from neuro\.native import (\([^)]*|[\w, ]+)", text):
            used.update(re.findall(r"(\w+)(?: as \w+)?", names))
    for_types_only = {"Event"}
    assert {name for name in used if not hasattr(native, name)} == for_types_only


def test_every_exported_name_exists() -> None:
    for name in sorted(native._MODULES):
        assert getattr(native, name) is not None


def test_an_unknown_name_is_an_attribute_error() -> None:
    with pytest.raises(AttributeError, match="nonsense"):
        native.nonsense  # noqa: B018


def test_a_missing_extension_says_how_to_build_it() -> None:
    with pytest.raises(NativeMissing, match="make build") as caught:
        native._import("neuro._core.nowhere")
    assert caught.value.module == "neuro._core.nowhere"


@pytest.mark.parametrize("library", [SimpleNamespace(INTERFACE_DIGEST=1), SimpleNamespace()])
def test_an_engine_from_another_build_is_rejected(
    library: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    native.check_interface()
    monkeypatch.setattr(native, "_import", lambda _: library)
    with pytest.raises(NativeMismatch, match="make generate") as caught:
        native.load_all()
    assert caught.value.expected == INTERFACE_DIGEST


# -- The exception hierarchy: codes, attributes and its diagram.


def test_every_code_is_unique() -> None:
    codes = [error.code for error in TYPES]
    assert len(set(codes)) == len(codes)


def test_diagram_lists_every_error_with_its_code_and_attributes() -> None:
    drawn = {
        match[1]: (match[2], match[3].strip())
        for match in re.finditer(r"[├└]── (\w+) +(\w+)(.*)", errors.__doc__ or "")
    }
    defined = {
        error.__name__: (error.code, ", ".join(error.__annotations__))
        for error in TYPES
        if error is not errors.NeuroCacheError
    }
    assert drawn == defined


def test_keywords_become_attributes_and_unknown_ones_are_rejected() -> None:
    error = errors.ObjectTooLarge("too much", requested_bytes=5, bytes_max=4)
    assert (error.requested_bytes, error.bytes_max, str(error)) == (5, 4, "too much")
    assert errors.ObjectTooLarge().requested_bytes == 0
    with pytest.raises(TypeError):
        errors.ObjectTooLarge("x", colour="red")


def test_failed_check_raises_an_internal_error() -> None:
    check(True, "fine")
    with pytest.raises(InvariantError, match="broken"):
        check(False, "broken")
    assert not issubclass(InvariantError, errors.NeuroCacheError)


def test_manual_clock_moves_only_when_advanced() -> None:
    clock = ManualClock(wall_ms=5_999)
    clock.advance_ms(1)
    assert (clock.monotonic_ms(), clock.wall_s(), clock.wall_ms()) == (1, 6, 6_000)
    clock.jump_wall_ms(1_000)
    assert (clock.monotonic_ms(), clock.wall_s()) == (1, 1)
    with pytest.raises(ValueError, match="back"):
        clock.advance_ms(-1)
    assert SystemClock().wall_ms() // 1000 - SystemClock().wall_s() in (-1, 0)
