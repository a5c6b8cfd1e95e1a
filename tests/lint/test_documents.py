"""The documentation's links, file paths and make targets exist, and all decisions are indexed."""

from __future__ import annotations

import re
from collections import Counter

from tests.support.repository import ROOT, name_of, sources

LINK = re.compile(r"(?<!!)\[[^\]]*\]\(([^)\s]+)\)")
HEADING = re.compile(r"^#+ +(.+?)\s*$", re.MULTILINE)
CODE = re.compile(r"```.*?```|`[^`\n]*`", re.DOTALL)
MAKE_VERB = re.compile(r"(?:^|`)make ([a-z][a-z-]*(?: NAME=[a-z-]+)?)", re.MULTILINE)
DOCUMENTS = sources(".md")
MAPS = ("ARCHITECTURE.md", "tests/README.md")
ATTACK_COUNT = 47
PATH = re.compile(r"`(\w[\w.-]*/[\w./-]*|\w+\.(?:py|zig|c))`")


def anchors(text: str) -> set[str]:
    """The fragment names that a renderer gives to the headings."""
    names = set()
    for heading in HEADING.findall(text):
        name = re.sub(r"[^\w\- ]", "", heading.lower().replace("`", ""))
        names.add(name.replace(" ", "-"))
    return names


def test_relative_links_resolve() -> None:
    broken = []
    for document in DOCUMENTS:
        for target in LINK.findall(CODE.sub("", document.read_text())):
            if re.match(r"[a-z]+:", target):
                continue
            path, _, fragment = target.partition("#")
            file = document.parent / path if path else document
            if not file.exists():
                broken.append(f"{name_of(document)}: {target}")
            elif fragment and file.suffix == ".md" and fragment not in anchors(file.read_text()):
                broken.append(f"{name_of(document)}: no heading for {target}")
    assert not broken


def test_architecture_maps_name_existing_files() -> None:
    """A bare file name is relative to the directory of the previously named file."""
    missing = []
    for name in MAPS:
        folder = ROOT
        for path in PATH.findall((ROOT / name).read_text()):
            file = ROOT / path if "/" in path else folder / path
            folder = file.parent
            if not file.exists():
                missing.append(f"{name}: {path}")
    assert not missing


def test_each_attack_names_existing_tests() -> None:
    page = (ROOT / "docs/development/internals/edge-scenarios.md").read_text()
    rows = re.findall(r"^\| (\d+) \|.*\|(.*)\|$", page, re.MULTILINE)
    assert [int(line) for line, _ in rows] == list(range(1, ATTACK_COUNT + 1))
    for line, names in rows:
        tests = re.findall(r"`([^`]+)::(\w+)`", names)
        assert tests, line
        for file, test in tests:
            assert f"def {test}(" in (ROOT / file).read_text(), f"line {line}: {test}"


def test_documented_make_targets_exist() -> None:
    verbs = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    for target, script in (("bench", "bench/run.sh"), ("soak", "tests/soak/run.sh")):
        names = re.findall(r"^([a-z-]+)\)", (ROOT / script).read_text(), re.MULTILINE)
        verbs.update(f"{target} NAME={name}" for name in names)
    verbs.update(f"sim NAME={path.parent.name}" for path in (ROOT / "tests").glob("**/sim"))
    unknown = {
        f"{name_of(document)}: make {verb}"
        for document in DOCUMENTS
        for verb in MAKE_VERB.findall(document.read_text())
        if verb not in verbs
    }
    assert not unknown


def test_decisions_have_a_number_a_title_and_a_place_in_the_index() -> None:
    index = (ROOT / "docs" / "development" / "decisions" / "README.md").read_text()
    files = sorted((ROOT / "docs" / "development" / "decisions").glob("[0-9]*.md"))
    numbers = Counter(file.name[:4] for file in files)
    assert files
    assert all(number.isdigit() and count == 1 for number, count in numbers.items()), numbers
    untitled = [name_of(file) for file in files if not file.read_text().startswith("# ")]
    assert not untitled
    unlisted = [file.name for file in files if f"({file.name})" not in index]
    assert not unlisted, (
        "docs/development/decisions/README.md lists every decision under its subject"
    )


def test_excerpts_in_the_rule_guide_are_the_real_code() -> None:
    page = (ROOT / "docs/development/adding-a-rule.md").read_text()
    excerpts = re.findall(r"`([\w/.]+)`:\n\n```\w+\n(.*?)```", page, re.DOTALL)
    assert len(excerpts) == 4
    assert not [file for file, code in excerpts if code not in (ROOT / file).read_text()]
