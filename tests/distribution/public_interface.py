"""The names that users rely on: settings, commands, flags, metrics and the admin API.

`make snapshot COMMIT=...` builds that commit, and records its names in `SNAPSHOT`. It runs this
file in that commit's tree, so the imports must exist there too.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from generators import admin_api, cli
from neuro import __version__
from neuro.config.option_declaration import Option, keys_of, subtables_of
from neuro.config.schema import OPTIONS, SECTIONS
from neuro.config.sites.schema import SiteConfig
from neuro.telemetry.schemas import SCHEMA_VERSION
from tests.support.repository import ROOT
from tests.telemetry import samples

SNAPSHOT = Path(__file__).with_suffix(".json")

Names = dict[str, list[str]]
"""Each table, command, metric, route or schema, with the suffixes that name its parts.

For example, `site.ttl` has `.mode` and `.mode=cap`. A value or a type follows `=`.
"""
Interface = dict[str, Any]
"""`version`, `schema_version`, and under `names` the `Names` of each kind."""


def describe() -> Interface:
    """Return the interface of the tree from which this module imports."""
    kinds = {
        "settings": _list_settings(),
        "variables": ((option.environment_name, ()) for option in OPTIONS),
        "commands": _list_commands(),
        "metrics": _list_metrics(),
        "routes": _list_routes(),
        "schemas": _list_schemas(),
    }
    names = {
        kind: {name: sorted(set(parts)) for name, parts in entries}
        for kind, entries in kinds.items()
    }
    return {"version": __version__, "schema_version": SCHEMA_VERSION, "names": names}


def list_removed(old: Names, new: Names) -> Iterator[str]:
    """Yield the names that only `old` has, without the parts of a name that is itself removed."""
    for name, parts in old.items():
        if name not in new:
            yield name
            continue
        removed = set(parts).difference(new[name])
        for part in sorted(removed):
            owner, has_value, _ = part.partition("=")
            if not (has_value and owner in removed):
                yield name + part


_Entries = Iterator[tuple[str, Iterable[str]]]


def _name_with_values(name: str, values: Iterable[object]) -> list[str]:
    return [name, *(f"{name}={value}" for value in values)]


def _list_keys(options: Iterable[Option]) -> Iterator[str]:
    for option in options:
        yield from _name_with_values(f".{option.key}", option.kind.choices)


def _list_settings() -> _Entries:
    for section, table_type in SECTIONS.items():
        yield from _list_tables(section, table_type)
    yield from _list_tables("site", SiteConfig)


def _list_tables(path: str, table_type: type[Any]) -> _Entries:
    yield path, _list_keys(keys_of(table_type).values())
    for name, (inner, _) in subtables_of(table_type).items():
        yield from _list_tables(f"{path}.{name}", inner)


def _list_commands() -> _Entries:
    for context in cli.walk():
        parts = []
        for parameter in context.command.params:
            for flag in (*parameter.opts, *parameter.secondary_opts):
                if flag.startswith("-") and not parameter.hidden:
                    parts += _name_with_values(f" {flag}", getattr(parameter.type, "choices", ()))
        yield context.command_path.removeprefix("neurocache "), parts


def _list_metrics() -> _Entries:
    labels: dict[str, list[str]] = {}
    for family in samples.collect_all():
        if family.name.startswith("neurocache_"):
            name = family.name + ("_total" if family.type == "counter" else "")
            parts = labels.setdefault(name, [f"={family.type}"])
            parts += (f"{{{label}}}" for sample in family.samples for label in sample.labels)
    yield from labels.items()


def _list_routes() -> _Entries:
    routes, document = admin_api.describe_api()
    for route in routes:
        operation = document["paths"][route.path][route.method.lower()]
        parts = [f" access={route.access.value}"]
        for parameter in operation.get("parameters", ()):
            parts += _name_with_values(f"?{parameter['name']}", _list_types(parameter["schema"]))
        bodies = {"request": operation.get("requestBody", {})}
        bodies |= {code: each for code, each in operation["responses"].items() if code < "400"}
        for name, body in bodies.items():
            for content in body.get("content", {}).values():
                parts += _name_with_values(f" {name}", _list_types(content.get("schema", {})))
        yield f"{route.method} {route.path}", parts


def _list_schemas() -> _Entries:
    for name, schema in admin_api.describe_api()[1]["components"]["schemas"].items():
        parts = []
        for field, form in schema["properties"].items():
            parts += _name_with_values(f".{field}", _list_types(form))
        yield name, parts


def _list_types(form: dict[str, Any]) -> list[str]:
    """Return the alternatives of a JSON schema, such as `number` or the words of an enum."""
    if "$ref" in form:
        return [form["$ref"].rpartition("/")[2]]
    if "anyOf" in form:
        return [each for inner in form["anyOf"] for each in _list_types(inner)]
    if "enum" in form:
        return [*map(str, form["enum"])]
    if isinstance(items := form.get("items"), dict):
        return [f"{each}[]" for each in _list_types(items)]
    if isinstance(values := form.get("additionalProperties"), dict):
        return [f"{each}{{}}" for each in _list_types(values)]
    return [form["type"]] if "type" in form else []


def _render(interface: Interface) -> str:
    """Return JSON with one line for each entry of the `Names`."""
    kinds = [
        f"{json.dumps(kind)}: {{\n"
        + ",\n".join(f"{json.dumps(name)}: {json.dumps(names[name])}" for name in sorted(names))
        + "\n}"
        for kind, names in interface["names"].items()
    ]
    versions = json.dumps({key: value for key, value in interface.items() if key != "names"})
    return f'{versions.removesuffix("}")}, "names": {{\n' + ",\n".join(kinds) + "\n}}\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", nargs="?", help="default: only print the names of this tree")
    if (commit := parser.parse_args().commit) is None:
        print(_render(describe()), end="")
        return
    build = [ROOT / "packaging/release/build_commit.sh", commit, "tools"]
    tree = Path(subprocess.check_output(build, cwd=ROOT, text=True).strip())
    environment = os.environ | {"PYTHONPATH": f"{tree}:{tree / 'build'}"}
    command = [tree / ".venv/bin/python", "-P", __file__]
    SNAPSHOT.write_bytes(subprocess.check_output(command, cwd=tree, env=environment))


if __name__ == "__main__":
    main()
