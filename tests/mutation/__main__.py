"""The command: `python -m tests.mutation [SOURCE ...] [--tests TEST ...]`."""

from __future__ import annotations

import argparse
import random
import sys
import tempfile
from pathlib import Path

import pytest

from tests.mutation.probes import ProbedImporter, Probes
from tests.mutation.runner import MutantRunner

SOURCES = (
    "neuro/cluster",
    "neuro/features/purge",
    "neuro/features/objects",
    "neuro/features/learning/train",
)
TESTS = (
    "tests/cluster",
    "tests/edge/peers",
    "tests/features/purge",
    "tests/features/objects",
    "tests/features/learning/train",
)
NOTICED_SHARE_MIN = 0.9


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.mutation",
        description="List the mutants that the in-process tests of `make test` do not notice. "
        f"Fails if the tests notice less than {NOTICED_SHARE_MIN:.0%}.",
    )
    parser.add_argument("sources", nargs="*", default=SOURCES, help="files or directories")
    parser.add_argument("--tests", nargs="+", default=TESTS, help="files or directories")
    parser.add_argument("--only", type=Path, help="run only the mutants in this earlier output")
    parser.add_argument("--sample", type=int, help="run only this many random mutants")
    parser.add_argument("--seed", type=int, default=0, help="selects the sample")
    parser.add_argument("--jobs", type=int, default=4, help="mutants to run at the same time")
    return parser.parse_args()


def install_probes(sources: list[str]) -> Probes:
    """Make later imports of the modules in `sources` have probes."""
    probes = Probes()
    codes = {}
    for source in map(Path, sources):
        for file in sorted(source.rglob("*.py")) if source.is_dir() else [source]:
            location = str(file.resolve())
            codes[location] = probes.compile_module(str(file), file.read_text(), location)
    sys.meta_path.insert(0, ProbedImporter(probes, codes))
    return probes


def select_mutants(probes: Probes, arguments: argparse.Namespace) -> list[int]:
    mutants = list(range(len(probes.mutants)))
    if arguments.only:
        words = set(arguments.only.read_text().split())
        mutants = [mutant for mutant in mutants if probes.mutants[mutant].name in words]
    if arguments.sample:
        mutants = random.Random(arguments.seed).sample(mutants, arguments.sample)
    return mutants


def main() -> int:
    arguments = parse_arguments()
    probes = install_probes(arguments.sources)
    mutants = select_mutants(probes, arguments)
    runner = MutantRunner(probes, mutants, arguments.jobs)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        options = ["-q", "-m", "not extended", "-p", "no:cacheprovider"]
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTEST_DEBUG_TEMPROOT", directory)
            status = pytest.main([*options, *arguments.tests], plugins=[runner])
    if status != pytest.ExitCode.OK:
        return status
    for mutant, reason in sorted(runner.survivors.items()):
        name, source = probes.mutants[mutant]
        print(f"{name}  {source}  ({reason})")
    noticed_count = len(mutants) - len(runner.survivors)
    print(f"The tests notice {noticed_count} of {len(mutants)} mutants.")
    return 0 if noticed_count >= NOTICED_SHARE_MIN * len(mutants) else 1


if __name__ == "__main__":
    sys.exit(main())
