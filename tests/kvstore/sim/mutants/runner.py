"""Runs the simulator with one mutant, in a separate process because it cannot be undone."""

from __future__ import annotations

import importlib.abc
import importlib.machinery
import importlib.util
import multiprocessing
import sys
import types
from collections.abc import Sequence
from multiprocessing.pool import Pool
from pathlib import Path

from tests.kvstore.sim.mutants.catalogue import Edit, Mutant

PLANTED = ("neuro.raft", "neuro.kvstore", "tests.kvstore")
"""Modules that are imported again so that they use the mutated module."""
SURROUNDINGS = (
    "tests.kvstore.sim.mutants.runner",
    "unittest.mock",
    "tests.support.linearizability",
)
"""Modules that no mutant changes, with their imports. They are loaded once for all runs."""


class _Planter(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Imports the modules a mutant names from edited source."""

    def __init__(self, edits: Sequence[Edit]) -> None:
        self._edits = edits

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None,
        target: types.ModuleType | None = None,
    ) -> importlib.machinery.ModuleSpec | None:
        if not any(edit.module == fullname for edit in self._edits):
            return None
        found = importlib.machinery.PathFinder.find_spec(fullname, path)
        assert found is not None and found.origin is not None
        return importlib.util.spec_from_file_location(fullname, found.origin, loader=self)

    def exec_module(self, module: types.ModuleType) -> None:
        assert module.__file__ is not None
        source = Path(module.__file__).read_text(encoding="utf-8")
        for edit in self._edits:
            if edit.module == module.__name__:
                source = plant(source, edit)
        exec(compile(source, module.__file__, "exec"), module.__dict__)


def plant(source: str, edit: Edit) -> str:
    """The source with the bug in it.

    Raises:
        ValueError: the text to replace is not there exactly once.
    """
    if source.count(edit.old) != 1:
        raise ValueError(f"{edit.module}: {source.count(edit.old)} times {edit.old!r}")
    return source.replace(edit.old, edit.new)


def plant_here(edits: Sequence[Edit]) -> None:
    """From now on this process imports the simulator and all it runs with the bug in it."""
    for name in [*sys.modules]:
        if name.startswith(PLANTED) and ".mutants" not in name:
            del sys.modules[name]
    sys.meta_path.insert(0, _Planter(edits))


def hunt(mutant: Mutant, kept_seed: int, seeds_max: int) -> tuple[int, str]:
    """Runs seeds with the bug planted, in this process: the kept one, then those from 1 on.

    Returns:
        The seed that caught it (0: none did) and the invariant that it broke.
    """
    plant_here(mutant.edits)
    from tests.kvstore.sim.simulation import Simulation

    further = (seed for seed in range(1, seeds_max + 1) if seed != kept_seed)
    for seed in (kept_seed, *further) if kept_seed else further:
        report = Simulation(seed, may_repair=False).run()
        if report.violation:
            return seed, report.violation
    return 0, "not caught"


def hunt_task(task: tuple[Mutant, int, int]) -> tuple[Mutant, tuple[int, str]]:
    """One of many `hunt`s: a bug that no longer fits the source survives, and the others go on."""
    try:
        return task[0], hunt(*task)
    except ValueError as error:
        return task[0], (0, str(error))


def open_grounds(process_count: int) -> Pool:
    """Where `hunt` runs: each call in a process of its own, made by a server that has no threads.

    A fork of this process would inherit locks that its threads hold.
    """
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([*SURROUNDINGS])
    return context.Pool(process_count, maxtasksperchild=1)
