"""Generates the typed Python side of the engine's interface from its Zig declarations.

zig/describe.zig prints the types of zig/src/interface/interface.zig as JSON. Reflection knows
neither the names of parameters nor doc comments, so those are read from the sources.

Usage: `python -m generators.abi` rewrites the files that are out of date, and `--check` fails
instead. It imports nothing from `neuro`, which may not load until the files are up to date.
"""

from __future__ import annotations

import builtins
import json
import keyword
import re
import subprocess
import sys
import textwrap
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import zig_build

if TYPE_CHECKING:
    from collections.abc import Iterable

type Json = dict[str, Any]

ROOT: Final = zig_build.ROOT
SOURCE: Final = ROOT / "zig" / "src"
PACKAGE: Final = ROOT / "neuro" / "abi"
TEST_FUNCTIONS: Final = "interface.test_functions"
HEADER_LINE: Final = "http.headers.Header"
"""This struct stays a plain pair, as everywhere else in Python."""
NAMED_KINDS: Final = ("record", "enumeration", "tagged_union")
NAMES: Final = {
    "access_log.causes.Key": "CauseKey",
    "access_log.line_format.Clients": "LoggedClients",
    "access_log.line_format.Format": "LogFormat",
    "access_log.line_format.Options": "LogOptions",
    "access_log.log_writer.Settings": "AccessLogSettings",
    "engine.dry_run.Query": "DryRunQuery",
    "engine.dry_run.Result": "DryRunResult",
    "engine.rules_abi.Description": "SiteDescription",
    "fetch.background.Arguments": "BackgroundRequest",
    "fetch.dry_run.Result": "DryRunLookup",
    "fetch.learning.expiry.Decision": "ExpiryDecision",
    "fetch.learning.expiry.Action": "ExpiryAction",
    "fetch.state.background.Kind": "BackgroundKind",
    "fetch.state.background.Result": "BackgroundResult",
    "http.caching.cache_control.Name": "DirectiveName",
    "http.caching.evaluation.Outcome": "Evaluation",
    "http.caching.evaluation.Stored": "UpdatedResponse",
    "http.caching.evaluation.Update": "UpdateResult",
    "http.caching.reply.Part": "ReplyPart",
    "http.caching.reply.Stored": "ReplySource",
    "http.caching.request_plan.Action": "PlanAction",
    "http.caching.request_plan.Input": "PlanInput",
    "http.caching.request_plan.Stored": "PlanCandidate",
    "http.caching.reuse.Stored": "StoredFreshness",
    "http.caching.types.Decision": "Permission",
    "http.caching.types.Policy": "CachePolicy",
    "http.caching.variant_placement.Input": "PlacementInput",
    "http.caching.variant_placement.Outcome": "PlacementOutcome",
    "http.trace_context.Parent": "TraceParent",
    "net.geo_database.Kind": "GeoKind",
    "rules.access.challenge.Policy": "ChallengePolicy",
    "rules.access.signed_url.Key": "SigningKey",
    "rules.action.Route": "RouteAction",
    "rules.conditions.parameters.Condition(.cookie)": "CookieCondition",
    "rules.conditions.parameters.Condition(.query)": "QueryCondition",
    "rules.conditions.parameters.Mode": "ParameterMode",
    "rules.cors.Policy": "CorsPolicy",
    "rules.fetch_settings.Route": "OriginRoute",
    "rules.image_variant.Format": "ImageFormat",
    "rules.origin.settings.Settings": "OriginRuleSettings",
    "rules.origin.ttl.Rule": "TtlAction",
    "rules.path_pattern.Mode": "PathMode",
    "rules.peer_redirect_safety.Client": "RedirectClient",
    "rules.request_buffering.Mode": "BufferingMode",
    "rules.sensitive_urls.Finding": "UrlSecret",
    "rules.site_table.Description": "SiteTable",
    "rules.site_table.Description.Entry": "SiteEntry",
    "rules.site_table.Site.Wire": "Site",
    "rules.origin.stale_rules.Limit": "StaleLimit",
    "rules.origin.stale_rules.StaleRules": "StaleSettings",
    "shared.checked_pages.List": "CheckedCutoffs",
    "shared.checked_pages.Update": "CheckedUpdate",
    "shared.cluster.Counter": "PeerCounter",
    "shared.cluster.Exception": "OriginPeerRoutes",
    "shared.cluster.Route": "PeerRoute",
    "shared.cluster.Rules": "SharingRules",
    "shared.cluster.View": "ClusterView",
    "shared.staleness.staleness_budget.Budget": "BudgetState",
    "shared.staleness.staleness_budget.Copy": "CopyRisk",
    "shared.staleness.staleness_ledger.Account": "BudgetAccount",
    "tls.certificate_table.Description": "TlsTable",
    "tls.certificate_table.Description.Entry": "TlsEntry",
    "tls.client_auth.Mode": "ClientAuthMode",
    "tls.client_auth.Policy": "ClientAuthPolicy",
    "BackgroundResultOutcome": "FetchOutcome",
    "CacheOptionsProfile": "Profile",
    "ClauseStatuses": "StatusSpan",
    "ClusterViewCertificates": "KnownCertificate",
    "ClusterViewPeers": "ClusterPeer",
    "CookieConditionPairs": "CookiePair",
    "EditLines": "EditLine",
    "KeyRulesCookies": "KeyedCookie",
    "OriginRuleSettingsSetCookie": "SetCookieMode",
    "QueryConditionPairs": "QueryPair",
    "SiteOptionsPeerScope": "PeerScope",
}
"""The Python names of the types whose Zig name is clear only within its file. Any other type keeps
its name. An anonymous type is named after the struct and the field that have it, unless that name
is listed here.
"""
IMPORTS: Final = """
from __future__ import annotations

from collections.abc import Collection
from enum import IntEnum, StrEnum
from typing import Any, Final, Literal, NamedTuple

from neuro.abi.encoding import Encoded, Topic, call, call_engine
from neuro.abi.layout import Field, Layout
from neuro.native import Engine
"""
"""Each file starts with these. ruff removes the ones that it does not use."""


@dataclass
class Declaration:
    """A record, an enum or a union, and the directions in which it is passed."""

    name: str
    type: Json
    source: str
    is_for_tests: bool
    is_sent: bool = False
    is_received: bool = False


@dataclass
class Types:
    """The declarations that the interface uses, each after those that it contains."""

    declarations: dict[str, Declaration] = field(default_factory=dict)

    def add(self, type_: Json, owner: str, *, is_sent: bool, is_for_tests: bool = False) -> None:
        """Collect the declarations in a type, and store each one's Python name in its JSON.

        Args:
            owner: The name for an anonymous declaration.
        """
        if "child" in type_:
            self.add(type_["child"], owner, is_sent=is_sent, is_for_tests=is_for_tests)
        if type_["kind"] not in NAMED_KINDS or type_["name"] == HEADER_LINE:
            return
        source = type_["name"]
        name = type_["python"] = NAMES.get(source or owner) or source.rpartition(".")[2] or owner
        for member in type_["members"]:
            if "type" in member:
                inner = name + to_camel_case(member["name"])
                self.add(member["type"], inner, is_sent=is_sent, is_for_tests=is_for_tests)
        known = self.declarations.setdefault(name, Declaration(name, type_, source, is_for_tests))
        if known.source != source:
            raise SystemExit(
                f"`{source}` and `{known.source}` would both be named `{name}` in Python\n"
                "Add one of them to NAMES in build/generators/abi.py"
            )
        if is_sent:
            known.is_sent = True
        else:
            known.is_received = True


def to_camel_case(name: str) -> str:
    """Convert a name such as `set_cookie` or `set-cookie` to `SetCookie`."""
    return "".join(word.capitalize() for word in re.split("[-_]", name))


def to_constant_name(name: str) -> str:
    """Convert a name such as `no-store` to `NO_STORE`."""
    return re.sub(r"\W", "_", name).upper()


def name_reader(python_name: str) -> str:
    """Return the name of the function that builds a record, such as `read_page_view`."""
    return "read" + re.sub("([A-Z])", r"_\1", python_name).lower()


# -- Types and values.


def annotate(type_: Json, *, is_sent: bool, is_received: bool) -> str:
    """Return the annotation of a type.

    What Python only sends may be a str for bytes, and any collection for a list.
    """

    def annotate_child() -> str:
        return annotate(type_["child"], is_sent=is_sent, is_received=is_received)

    text = "bytes" if is_received else "bytes | str"
    match type_["kind"]:
        case "bytes":
            return text
        case "optional":
            return f"{annotate_child()} | None"
        case "list" if not is_received or (is_sent and type_["child"]["name"] == HEADER_LINE):
            return f"Collection[{annotate_child()}]"
        case "list":
            return f"tuple[{annotate_child()}, ...]"
        case "array":
            return f"tuple[{', '.join([annotate_child()] * type_['length'])}]"
        case "encoded":
            return f"Encoded[{annotate_child()}]"
        case "record" if type_["name"] == HEADER_LINE:
            return f"tuple[{text}, {text}]"
        case kind if kind in NAMED_KINDS:
            return str(type_["python"])
        case kind:
            return {"none": "None", "boolean": "bool", "integer": "int", "float": "float"}[kind]


def render_value(value: Json, type_: Json | None = None) -> str:
    """Return the expression for a default or a constant."""
    ((kind, content),) = value.items()
    if kind == "none":
        return "None"
    if type_ is not None and type_["kind"] == "optional":
        return render_value(value, type_["child"])
    if type_ is not None and type_["kind"] == "enumeration":
        return f"{type_['python']}.{to_constant_name(content)}"
    if type_ is not None and type_["kind"] == "record":
        pairs = zip(content, type_["members"], strict=True)
        items = [render_value(item, member["type"]) for item, member in pairs]
        is_default = content == [member.get("value") for member in type_["members"]]
        return f"{type_['python']}({'' if is_default else ', '.join(items)})"
    if kind == "list":
        child = type_ and type_["child"]
        return f"({''.join(f'{render_value(item, child)}, ' for item in content)})"
    return repr(content.encode() if kind == "text" else content)


def render_conversion(type_: Json, value: str) -> str:
    """Return the expression that converts a decoded value. It may be `value` itself."""
    match type_["kind"]:
        case "optional":
            converted = render_conversion(type_["child"], value)
            return value if converted == value else f"None if {value} is None else {converted}"
        case "list" | "array":
            converted = render_conversion(type_["child"], "item")
            return value if converted == "item" else f"tuple([{converted} for item in {value}])"
        case "enumeration":
            return f"{type_['python']}({value})"
        case "record" | "tagged_union" if type_["name"] != HEADER_LINE:
            return f"{name_reader(type_['python'])}({value})"
    return value


def render_declaration(declaration: Declaration) -> str:
    """Return the class of a record or an enum, or the type alias of a union."""
    name, members = declaration.name, declaration.type["members"]

    def annotate_member(member: Json) -> str:
        sent, received = declaration.is_sent, declaration.is_received
        return annotate(member["type"], is_sent=sent, is_received=received)

    docstring = render_docstring(describe_source(declaration.source))
    if declaration.type["kind"] == "tagged_union":
        cases = (f"tuple[Literal[{each['name']!r}], {annotate_member(each)}]" for each in members)
        return f"type {name} = ({' | '.join(cases)})\n{textwrap.dedent(docstring)}\n"
    if declaration.type["kind"] == "enumeration":
        lines = [f"{to_constant_name(each['name'])} = {each['name']!r}" for each in members]
        return render_class(f"{name}(StrEnum)", docstring, lines)
    # In Python, only the last fields can have defaults.
    required = max((at + 1 for at, each in enumerate(members) if "value" not in each), default=0)
    lines = [
        f"{to_identifier(each['name'])}: {annotate_member(each)}"
        + (f" = {render_value(each['value'], each['type'])}" if at >= required else "")
        for at, each in enumerate(members)
    ]
    return render_class(f"{name}(NamedTuple)", docstring, lines)


def to_identifier(name: str) -> str:
    """Append `_` to a name that is a keyword of Python or a method of tuples."""
    return f"{name}_" if keyword.iskeyword(name) or hasattr(tuple, name) else name


def render_reader(declaration: Declaration) -> str:
    """Return the function that builds a record or a union from its decoded value."""
    name, members = declaration.name, declaration.type["members"]
    if declaration.type["kind"] == "tagged_union":
        lines = ["tag, payload = value"]
        for each in members:
            converted = render_conversion(each["type"], "payload")
            lines += [f"if tag == {each['name']!r}:", f"    return {each['name']!r}, {converted}"]
        lines.append('raise ValueError(f"unknown tag `{tag}`")')
    else:
        values = [f"value[{at}]" for at in range(len(members))]
        converted_values = [
            render_conversion(each["type"], f"value[{at}]") for at, each in enumerate(members)
        ]
        is_plain = converted_values == values
        arguments = "._make(value)" if is_plain else f"({', '.join(converted_values)})"
        lines = [f"return {name}{arguments}"]
    return f"def {name_reader(name)}(value: Any) -> {name}:\n{indent(lines)}"


def describe_source(qualified_name: str) -> str:
    """Return a sentence that names the Zig file and declaration of a type."""
    if not qualified_name:
        return "An anonymous type of the Zig struct that has it."
    module, name = re.split(r"\.(?=[A-Z])", qualified_name, maxsplit=1)
    return f"`{name}` in zig/src/{module.replace('.', '/')}.zig."


def render_docstring(text: str) -> str:
    """Return an indented docstring of one or more paragraphs."""
    paragraphs = [" ".join(each.split()) for each in f'"""{text}'.split("\n\n")]
    wrapped = "\n\n".join(textwrap.fill(each, 96, break_on_hyphens=False) for each in paragraphs)
    fits_one_line = "\n" not in wrapped and len(wrapped) <= 93
    return textwrap.indent(wrapped + ('"""' if fits_one_line else '\n"""'), "    ")


def render_class(head: str, docstring: str, lines: Iterable[str]) -> str:
    """Return a class statement."""
    return f"class {head}:\n{docstring}\n\n{indent(lines)}"


def indent(lines: Iterable[str]) -> str:
    """Join the lines of a block."""
    return "".join(f"    {line}\n" for line in lines)


# -- Functions.


def read_signature(file: Path, name: str) -> tuple[str, list[str]]:
    """Return a Zig function's doc comment with its location, and the names of its parameters.

    An alias such as `pub const is_tag = tags.isTag;` leads to the imported file.
    """
    text = file.read_text()
    if alias := re.search(rf"^pub const {name} = (\w+)\.(\w+);", text, re.MULTILINE):
        path = re.findall(rf'^const {alias[1]} = @import\("(.+)"\);', text, re.MULTILINE)[0]
        return read_signature((file.parent / path).resolve(), alias[2])
    found = re.search(rf"^((?:///.*\n)*)pub fn {name}\(([^)]*)\)", text, re.MULTILINE)
    if found is None:
        raise SystemExit(f"{file}: expected `{name}` to be a `pub fn` or an alias of one")
    comment = re.sub(r"^/// ?", "", found[1], flags=re.MULTILINE).strip()
    location = f"Calls `{name}` in {file.relative_to(ROOT)}."
    return f"{comment}\n\n{location}".lstrip(), re.findall(r"(\w+):", found[2])


def render_function(file: Json, function: Json) -> str:
    """Return the Python function that calls a Zig function."""
    name, result = function["name"], function["result"]
    text, names = read_signature(SOURCE / f"{file['name'].replace('.', '/')}.zig", name)
    parameters, arguments, has_engine = [], [repr(name)], False
    for parameter, type_ in zip(names, function["parameters"], strict=True):
        if type_["kind"] == "engine":
            has_engine = True
        elif type_["kind"] != "scratch":
            is_builtin = hasattr(builtins, parameter) or keyword.iskeyword(parameter)
            arguments.append(f"{parameter}_" if is_builtin else parameter)
            parameters.append(
                f"{arguments[-1]}: {annotate(type_, is_sent=True, is_received=False)}"
            )
    if has_engine:
        parameters.insert(0, "engine: Engine")
        arguments.insert(0, "engine")
        if result["kind"] not in ("none", "optional"):
            result = {"kind": "optional", "child": result}  # None once the engine has stopped.
    annotation = annotate(result, is_sent=False, is_received=True)
    called = f"{'call_engine' if has_engine else 'call'}({', '.join(arguments)})"
    converted = render_conversion(result, "result")
    if result["kind"] == "none":
        lines = [called]
    elif converted == "result":
        lines = [f"result: {annotation} = {called}", "return result"]
    else:
        lines = [f"result = {called}", f"return {converted}"]
    head = f"def {name}({', '.join(parameters)}) -> {annotation}:"
    return f"{head}\n{render_docstring(text)}\n{indent(lines)}"


# -- Messages, constants and layouts.


def render_topic(topic: Json) -> str:
    """Return the constant for one kind of message."""
    payload = annotate(topic["payload"], is_sent=False, is_received=True)
    reply = annotate(topic["reply"], is_sent=True, is_received=False)
    converted = render_conversion(topic["payload"], "value")
    reader = "lambda value: value" if converted == "value" else converted.removesuffix("(value)")
    name = topic["name"]
    return f"{to_constant_name(name)}: Final = Topic[{payload}, {reply}]({name!r}, {reader})\n"


def render_numbers(group: Json) -> str:
    """Return an enum, or for flags a class of plain integers, which are faster to combine."""
    name, is_flags = group["name"], group["name"].endswith("Flag")
    lines = [
        f"{each['name'].upper()}{': Final' * is_flags} = {render_value(each['value'])}"
        for each in group["members"]
    ]
    docstring = render_docstring(f"`numbers.{name}` in zig/src/interface/interface.zig.")
    return render_class(name if is_flags else f"{name}(IntEnum)", docstring, lines)


def render_layout(layout: Json) -> str:
    """Return the constant for the layout of one struct."""
    names = ", ".join(repr(each["name"]) for each in layout["fields"])
    fields = "".join(
        f"{each['name']!r}: Field({each['offset']}, {each['format']!r}, {each['count']}), "
        for each in layout["fields"]
    )
    name = layout["name"].upper()
    return f"{name}: Final = Layout[Literal[{names}]]({layout['size']}, {{{fields}}})\n"


# -- Files.


def collect_types(interface: Json) -> Types:
    """Name all declarations. The tests' functions come last, and add only what no other uses."""
    types = Types()
    for topic in interface["topics"]:
        types.add(topic["payload"], "", is_sent=False)
        types.add(topic["reply"], "", is_sent=True)
    for record in interface["sent_records"]:
        types.add(record, "", is_sent=True)
    for record in interface["received_records"]:
        types.add(record, "", is_sent=False)
    for file in sorted(interface["files"], key=lambda each: each["name"] == TEST_FUNCTIONS):
        is_for_tests = file["name"] == TEST_FUNCTIONS
        for function in file["functions"]:
            owner = to_camel_case(function["name"])
            for parameter in function["parameters"]:
                types.add(parameter, f"{owner}Argument", is_sent=True, is_for_tests=is_for_tests)
            types.add(
                function["result"], f"{owner}Result", is_sent=False, is_for_tests=is_for_tests
            )
    if unused := set(NAMES.values()) - types.declarations.keys():
        raise SystemExit(f"NAMES in build/generators/abi.py has unused entries: {sorted(unused)}")
    return types


def render_module(path: Path, summary: str, imports: str, parts: Iterable[str]) -> str:
    """Return a module, with its imports pruned and its code formatted by ruff."""
    head = f'"""{summary}\n\nGenerated by `make generate` from zig/src/interface. Do not edit.\n"""'
    text = "\n".join((head, IMPORTS + imports, *parts))
    ruff = str(Path(sys.executable).with_name("ruff"))
    for command in (["check", "--fix-only", "--select", "F401,I"], ["format"]):
        text = subprocess.check_output(
            [ruff, *command, "--quiet", "--stdin-filename", path], input=text, text=True, cwd=ROOT
        )
    return text


def render_files(description: Json) -> dict[Path, str]:
    """Return the text that each generated file should have."""
    interface = description["interface"]
    declarations = collect_types(interface).declarations.values()
    shared = [each for each in declarations if not each.is_for_tests]
    for_tests = [each for each in declarations if each.is_for_tests]

    def list_read(among: Iterable[Declaration]) -> list[Declaration]:
        return [each for each in among if each.is_received and each.type["kind"] != "enumeration"]

    def render_functions(*, are_for_tests: bool) -> list[str]:
        files = (f for f in interface["files"] if (f["name"] == TEST_FUNCTIONS) == are_for_tests)
        return [render_function(file, each) for file in files for each in file["functions"]]

    records = f"from neuro.abi.records import {', '.join(each.name for each in shared)}\n"
    names = ", ".join(name_reader(each.name) for each in list_read(shared))
    both = f"{records}from neuro.abi.readers import {names}\n"
    constants = [
        f"{each['name'].upper()}: Final = {render_value(each['value'])}"
        for each in interface["constants"]
    ]
    modules: dict[Path, tuple[str, str, Iterable[str]]] = {
        PACKAGE / "digest.py": (
            "The hash of the interface that neuro.abi describes. The engine must have the same.",
            "",
            [f"INTERFACE_DIGEST: Final = {description['digest']:#018x}"],
        ),
        PACKAGE / "records.py": (
            "The values that Python and the engine exchange. Their Zig files document the fields.",
            "",
            map(render_declaration, shared),
        ),
        PACKAGE / "readers.py": (
            "Functions that build the records from the plain tuples that the engine has sent.",
            records,
            map(render_reader, list_read(shared)),
        ),
        PACKAGE / "calls.py": (
            "The engine's functions. Those that take an `Engine` return None after its stop.",
            both,
            render_functions(are_for_tests=False),
        ),
        PACKAGE / "topics.py": (
            "The engine's messages. zig/src/fetch/messages/topics.zig documents them.",
            both,
            map(render_topic, interface["topics"]),
        ),
        PACKAGE / "constants.py": (
            "The engine's limits, enums and flags, and the layouts of its structs.",
            "",
            [
                *constants,
                *map(render_numbers, interface["numbers"]),
                *map(render_layout, interface["layouts"]),
            ],
        ),
        ROOT / "tests" / "support" / "abi.py": (
            "The engine's functions that only tests call, and the records that only those use.",
            both,
            [
                *map(render_declaration, for_tests),
                *map(render_reader, list_read(for_tests)),
                *render_functions(are_for_tests=True),
            ],
        ),
    }
    return {path: render_module(path, *module) for path, module in modules.items()}


def describe_interface() -> Json:
    """Compile and run zig/describe.zig, which takes a few seconds."""
    zig_build.run("describe")
    description: Json = json.loads(subprocess.check_output(zig_build.OUT / "bin" / "describe"))
    return description


def main(arguments: list[str]) -> None:
    """Write the files that differ, or with `--check` fail if there are any."""
    outdated = {
        path: text
        for path, text in render_files(describe_interface()).items()
        if not path.exists() or path.read_text(encoding="utf-8") != text
    }
    if outdated and arguments == ["--check"]:
        names = ", ".join(str(path.relative_to(ROOT)) for path in outdated)
        raise SystemExit(f"{names}: out of date with the Zig declarations\nRun `make generate`")
    for path, text in outdated.items():
        path.write_text(text, encoding="utf-8")
        print(f"generate: updated {path.relative_to(ROOT)}")


if __name__ == "__main__":
    main(sys.argv[1:])
