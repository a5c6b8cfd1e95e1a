"""Test runner behind `make test`, `make test-extended`, `make test-all` and `make test-release`.

Each suite is a list of steps, and each step is one call of make. A failed step does not stop the
run. The run ends with one summary: the result, duration and CPU time of every step, the skipped
tests grouped by reason, the failed tests, and what the suite leaves out.

The runner uses only the standard library, because its first step installs the packages.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import resource
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parent.parent
REPORTS = Path("build/out/test-reports")


@dataclass(frozen=True)
class Step:
    """One call of make.

    Attributes:
        name: Label in the progress output and the summary.
        targets: Make targets. Up to four run at a time.
    """

    name: str
    targets: tuple[str, ...]


QUICK = (
    Step("Build", ("tools", "test-torch", "test-etcd")),
    # Zig compiles while pytest collects, which takes only one core.
    Step("Quick tests", ("test-python", "test-zig")),
)
EXTENDED = (
    Step("Test programs", ("test-programs", "test-torch")),
    # The Python tests often wait, which leaves CPU time for the compilers.
    Step("Extended tests", ("test-python-extended", "test-zig-release", "test-race")),
)
RELEASE = (
    Step("Test programs, binary", ("test-programs", "test-etcd", "test-torch", "program")),
    Step("Release tests", ("test-python-release",)),
)
SUITES = {
    "quick": QUICK,
    "extended": EXTENDED,
    "all": (*QUICK, *EXTENDED),
    "release": RELEASE,
}
LEFT_OUT = {
    "quick": (
        "Left out: slow tests, such as most cluster failures and the engine simulation, and tests\n"
        "that need root, a browser or another server. Run them with `make test-extended`."
    ),
    "extended": "Left out: the quick suite. Run it with `make test`.",
    "all": "Left out: the tests that only a release needs. Run them with `make test-release`.",
    "release": "Left out: the quick and extended suites. Run them with `make test-all`.",
}


@dataclass
class Result:
    """Outcome of a step. The counts and lists are empty unless the step ran pytest.

    Attributes:
        cpu_s: CPU time of make and its descendants, except those that outlive their parent.
        counts: Number of tests by outcome.
        failures: Names of the failed tests.
        skips: Names of the skipped tests by reason.
    """

    step: Step
    has_passed: bool
    duration_s: float
    cpu_s: float
    counts: Counter[str] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)
    skips: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))


def run_steps(steps: Sequence[Step], directory: Path) -> list[Result]:
    """Run the steps in order with the Makefile in `directory`, printing a heading for each."""
    results: list[Result] = []
    started_s = time.monotonic()
    for number, step in enumerate(steps, 1):
        elapsed = format_duration(time.monotonic() - started_s)
        print(f"\n=== [{number}/{len(steps)}] {step.name} ({elapsed} elapsed)", flush=True)
        results.append(run_step(step, directory))
    return results


def run_step(step: Step, directory: Path) -> Result:
    """Run one step. If it runs pytest, the JUnit report goes to the file named by `TEST_REPORT`."""
    report = directory / REPORTS / f"{step.targets[0]}.xml"
    report.unlink(missing_ok=True)
    make = ["make", "--no-print-directory", "--jobs=4", "--keep-going"]
    command = [*make, *step.targets, f"TEST_REPORT={report}"]
    started_s = time.monotonic()
    cpu_before_s = read_children_cpu_s()
    code = subprocess.run(command, cwd=directory, check=False).returncode
    cpu_s = read_children_cpu_s() - cpu_before_s
    result = Result(step, code == 0, time.monotonic() - started_s, cpu_s)
    # There is no report if the step does not run pytest, and no complete one if pytest was killed.
    with contextlib.suppress(FileNotFoundError, ElementTree.ParseError):
        read_report(report, result)
    return result


def read_children_cpu_s() -> float:
    """Return the CPU time of the child processes that have exited."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def read_report(report: Path, result: Result) -> None:
    """Add the test outcomes of a JUnit report to `result`."""
    for case in ElementTree.parse(report).iter("testcase"):
        name = "::".join(filter(None, (case.get("classname"), case.get("name"))))
        skipped = case.find("skipped")
        if case.find("failure") is not None or case.find("error") is not None:
            result.counts["failed"] += 1
            result.failures.append(name)
        elif skipped is None:
            result.counts["passed"] += 1
        elif skipped.get("type") == "pytest.xfail":
            result.counts["expected to fail"] += 1
        else:
            result.counts["skipped"] += 1
            # For a skipped module, pytest has the reason only in the text, inside a tuple's repr.
            in_text = re.search(r"Skipped: (.*)['\"]\)$", skipped.text or "")
            result.skips[in_text[1] if in_text else skipped.get("message", "")].append(name)


def format_summary(results: Sequence[Result], left_out: str) -> str:
    """Return the table of steps, the skipped and failed tests, `left_out` and the result."""
    lines = ["", "=== Summary"]
    width = max(len(result.step.name) for result in results)
    for result in results:
        counts = ", ".join(f"{count} {outcome}" for outcome, count in result.counts.most_common())
        times = f"{format_duration(result.duration_s):>6}  CPU {format_duration(result.cpu_s):>5}"
        status = "passed" if result.has_passed else "FAILED"
        lines.append(f"{result.step.name:<{width}}  {status} {times}  {counts}")
    for result in results:
        for reason, names in sorted(result.skips.items()):
            modules = sorted({name.partition("::")[0] for name in names})
            lines.append(f"Skipped {len(names)}: {reason} ({', '.join(modules)})")
    lines += [f"Failed: {name}" for result in results for name in result.failures]
    lines.append(left_out)
    total = format_duration(sum(result.duration_s for result in results))
    status = "PASSED" if all(result.has_passed for result in results) else "FAILED"
    lines.append(f"{status} in {total}")
    return "\n".join(line.rstrip() for line in lines)


def format_duration(seconds: float) -> str:
    """Return a duration as minutes and seconds, such as `3:07`."""
    return "{}:{:02}".format(*divmod(round(seconds), 60))


def main(arguments: Sequence[str]) -> int:
    """Run the suite named on the command line. Return 0 if every step passed, otherwise 1."""
    parser = argparse.ArgumentParser(description="Run a test suite and print one summary")
    parser.add_argument("suite", choices=SUITES)
    suite = parser.parse_args(arguments).suite
    results = run_steps(SUITES[suite], ROOT)
    print(format_summary(results, LEFT_OUT[suite]))
    return 0 if all(result.has_passed for result in results) else 1


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
