"""Loader that merges flags, environment variables and a TOML file into a validated `Config`.

Flags take precedence over `NEUROCACHE_*` variables, then the file, then defaults. The active
revision takes the place of the file's shared sections, unless only the file has changed; see
`file_import`. On a standalone node, `--origin` cannot take over the rules of another origin.

The loader records the source of each value. It collects all errors instead of stopping at the
first, so that the operator can fix a file in one pass.
"""

from __future__ import annotations

import contextlib
import difflib
import functools
import os
import re
import shlex
import tomllib
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neuro.config import misleading_settings
from neuro.config.data_files import REVISION
from neuro.config.demo_mode import find_demo_errors
from neuro.config.directories import (
    PERMIT_KEY,
    find_directory_limit_error,
    list_argument_paths,
)
from neuro.config.file_import import (
    FileState,
    ImportRecord,
    OwnText,
    compare_file,
    read_import_record,
)
from neuro.config.file_snapshot import config_files
from neuro.config.key_lines import find_key_lines, find_nearest_line
from neuro.config.overrides import (
    KNOWN_VARIABLES,
    SITE_FLAG,
    render_sites,
    resolve_arguments,
)
from neuro.config.revision import (
    CERTIFICATES_KEY,
    SharedText,
    is_shared,
    load_saved_revision,
    read_text,
)
from neuro.config.rule_sources import RuleLocator, SitesText
from neuro.config.schema import OPTIONS, SECTIONS, Config
from neuro.config.sections.https import ACME, find_https_conflicts
from neuro.config.shared_sections import digest_settings, extract_shared
from neuro.config.site_dependencies import SiteDependencies, SiteFault
from neuro.config.sites.site_loader import (
    SITES_KEY,
    describe_sites,
    find_origin_conflicts,
    join_sites,
    parse_text,
    read_sites,
)
from neuro.config.validation import find_conflicts
from neuro.errors import ConfigError, UnitError
from neuro.util.config_paths import CONFIG_VARIABLE, default_files
from neuro.util.units import format_count

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from neuro.config.option_declaration import FormattedValue, Option
    from neuro.config.sites.schema import SiteConfig
    from neuro.config.toml_table import KeyLocator, PathResolver

_OPTIONS = {option.path: option for option in OPTIONS}
_ORIGIN_KEY = "origin.url"
# The sections with settings that apply to the site of `--origin`.
_INHERITED_SECTIONS = ("origin.", "cache.", "policy.")
_ENVIRONMENT_PREFIX = "NEUROCACHE_"
# Kubernetes injects these variables into every pod if a Service is named "neurocache".
_FOREIGN_VARIABLE = re.compile(r"NEUROCACHE_(SERVICE_(HOST|PORT).*|PORT|PORT_[0-9]+_(TCP|UDP).*)")
# These are read only by `neurocache ctl`, which may run in the same shell.
_CTL_VARIABLES = (
    "NEUROCACHE_ENDPOINTS",
    "NEUROCACHE_TLS",
    "NEUROCACHE_TLS_CA",
    "NEUROCACHE_TLS_CERT",
    "NEUROCACHE_TLS_KEY",
)
# These are read by the build, the test suite and the processes of `neurocache test`. `make serve`
# inherits the variables that were set for `make build`.
_DEVELOPMENT_VARIABLES = (
    "NEUROCACHE_CACHE_DIR",
    "NEUROCACHE_DEADLINE_SCALE",
    "NEUROCACHE_DISABLE_GPT",
    "NEUROCACHE_DISABLE_POOLS",
    "NEUROCACHE_DRAFT",
    "NEUROCACHE_FREEZE_SITE",
    "NEUROCACHE_LICENSES",
    "NEUROCACHE_OLD_PROGRAM",
    "NEUROCACHE_PROGRAM",
    "NEUROCACHE_PYTHON",
    "NEUROCACHE_RELEASE",
    "NEUROCACHE_RELEASES",
    "NEUROCACHE_REQUIRE_ALL",
    "NEUROCACHE_SKIP_TORCH",
    "NEUROCACHE_SOURCES",
    "NEUROCACHE_SPOKEN_VERSION",
    "NEUROCACHE_TIME_SCALE",
    "NEUROCACHE_SYSTEM_LIBRARIES",
    "NEUROCACHE_ZIG_OPTIMIZE",
)


@dataclass(frozen=True, slots=True)
class EffectiveValue:
    """The final value of an option and its source: flag, variable, `FILE:LINE` or `default`."""

    option: Option
    value: Any
    source: str

    @property
    def public_text(self) -> str:
        """The value in configuration syntax, or `(hidden)` if it is not public."""
        return self.option.describe(self.value).public_text


@dataclass(frozen=True, slots=True)
class LoadedConfig:
    """A validated configuration, with the source of each value."""

    config: Config
    values: tuple[EffectiveValue, ...]
    file: Path | None
    local: _LoadState = field(repr=False, compare=False)
    """Settings from the file, the environment and the flags, without the cluster configuration."""
    shared: SharedText | None = None
    sites_text: SitesText | None = field(default=None, repr=False, compare=False)
    """The text that defines the sites: the node's file, or the cluster configuration."""
    file_state: FileState = FileState.EQUAL
    """How the file related to `shared` when they were merged; `EQUAL` without a revision."""
    overridden: tuple[str, ...] = ()
    """The options of `shared` that a flag or variable sets to another value."""
    misleading: tuple[str, ...] = ()
    """The errors that are tolerated in `shared`; see `misleading_settings`."""
    revision_error: ConfigError | None = field(default=None, compare=False)
    """Why the saved revision is unusable. The node starts anyway, so that it can be repaired."""

    @property
    def own(self) -> OwnText:
        """The shared sections of the node's file."""
        return self.local.own

    @property
    def is_single_node(self) -> bool:
        """Whether no setting of the node refers to a cluster with other nodes."""
        return _is_single_node(self.local.values)

    def compare_file(self, record: ImportRecord, active: str) -> FileState:
        """Compare the node's file with the revision whose `digest_settings` is `active`."""
        return _compare_file(self.local, record, active)

    def with_missing_revision(self, *, is_missing: bool = True) -> LoadedConfig:
        """Return a copy with `Config.lacks_revision` set or cleared."""
        return replace(self, config=replace(self.config, lacks_revision=is_missing))

    def with_down_sites(self, titles: Iterable[str]) -> LoadedConfig:
        """Return the configuration with these `Config.down_sites`."""
        if (down := frozenset(titles)) == self.config.down_sites:
            return self
        return replace(self, config=replace(self.config, down_sites=down))

    def list_dependencies(self) -> SiteDependencies:
        """Return what the sites need from this host."""
        return SiteDependencies(self.config, self.sites_text.text if self.sites_text else "")

    def describe_errors(self, faults: Iterable[SiteFault]) -> list[str]:
        """Return a message with the file and line for each fault that is an error."""
        errors = [each for each in faults if each.is_error]
        sites = {site.title: site for site in self.config.sites} if errors else {}
        locate = self.make_rule_locator().locate_setting
        return [
            f"{locate(sites[each.site], each.key)}: {each.reason}" if each.site else each.reason
            for each in errors
        ]

    def require_dependencies(self) -> LoadedConfig:
        """Return the configuration, or raise `ConfigError` if a site lacks something here."""
        _reject(self.describe_errors(self.list_dependencies().find_faults()))
        return self

    def make_rule_locator(self) -> RuleLocator:
        """Return a locator for the site rules of this configuration."""
        sources = {item.option.path: item.source for item in self.values}
        return RuleLocator(self.config.sites, self.sites_text, sources)

    def with_shared(
        self, shared: SharedText | None, file_state: FileState = FileState.BEHIND
    ) -> LoadedConfig:
        """Return this node's local settings merged with another cluster configuration revision.

        The node's file, environment and flags are not read again.

        Raises:
            ConfigError: The merged configuration is invalid. The exception lists all errors.
        """
        return _finish(self.local, self.file, shared, file_state)

    def format_values(self) -> dict[str, FormattedValue]:
        """Return `{path: value}` for all node options and all non-default site keys."""
        options = {item.option.path: item.option.describe(item.value) for item in self.values}
        return {**options, **describe_sites(self.config.sites)}

    def describe(self) -> dict[str, str]:
        """Return the public text of each of `format_values`."""
        return {path: value.public_text for path, value in self.format_values().items()}

    def describe_settings(self) -> list[dict[str, str]]:
        """Return one row per setting, with its `path`, public `value`, `source` and help `text`."""
        rows = [
            (item.option.path, item.public_text, item.source, item.option.help)
            for item in self.values
        ]
        rows += [(*row, "") for row in self.describe_site_settings()]
        return [dict(zip(("path", "value", "source", "text"), row, strict=True)) for row in rows]

    def describe_site_settings(self) -> Iterator[tuple[str, str, str]]:
        """Yield the path, public value and source of each non-default site key."""
        locator = self.make_rule_locator()
        name = self.shared.name if self.shared and not self.file_state.runs_file else str(self.file)
        written = self.sites_text.site_count if self.sites_text else 0
        origin = next(item.source for item in self.values if item.option.path == "origin.url")
        for position, site in enumerate(self.config.sites):
            source = name if position < written else origin if site.name else SITE_FLAG
            for path, value in describe_sites((site,)).items():
                key = path.removeprefix(f"{SITES_KEY}.{site.title}.")
                yield path, value.public_text, locator.find_recipe_source(site, key) or source


@dataclass(slots=True)
class _LoadState:
    values: dict[str, Any] = field(default_factory=dict)
    sources: dict[str, str] = field(default_factory=dict)
    errors: list[str] = field(default_factory=list)
    invalid_paths: set[str] = field(default_factory=set)
    sites: tuple[SiteConfig, ...] = ()
    sites_source: str = ""
    sites_text: SitesText | None = None
    own: OwnText = field(default_factory=OwnText)
    file_origin: str | None = None
    """The `origin.url` of the file, even if a flag or variable overrides it."""
    argument_paths: frozenset[str] = frozenset()
    """The options that flags and variables set."""
    argument_sites: tuple[SiteConfig, ...] = ()
    has_read_file: bool = False
    skips_sites: bool = False
    is_stored_revision: bool = False
    """Whether the text is a revision that some release has already accepted."""
    misleading: tuple[str, ...] = ()

    def set(self, option: Option, value: Any, source: str) -> None:
        self.values[option.path] = value
        self.sources[option.path] = source

    def add_error(self, option: Option, source: str, reason: str) -> None:
        self.errors.append(f"{source}: {option.path}: {reason}")
        self.invalid_paths.add(option.path)


def load_config(
    flags: Mapping[str, str],
    environ: Mapping[str, str],
    *,
    config_file: Path | None = None,
    directory: Path | None = None,
    accepts_site_faults: bool = False,
) -> LoadedConfig:
    """Read, merge and validate the configuration of a node.

    Args:
        flags: Unparsed option values from the command line, indexed by `Option.flag`, or by
            path for `--set`, which takes precedence. `--site` holds one value per line.
        environ: The environment variables of the process.
        config_file: The file named by `--config`, which must exist.
        directory: Directory to search for `neurocache.toml`. Defaults to the working directory.
        accepts_site_faults: Whether to skip `LoadedConfig.require_dependencies`.

    Raises:
        ConfigError: The configuration is invalid. The exception lists all errors.
    """
    state = _LoadState()
    base = directory if directory is not None else Path.cwd()
    file = _find_file(state, environ, config_file, base)
    if file is not None:
        _read_file(state, file, base)
    _read_arguments(state, flags, environ, base)
    loaded = _merge_saved_revision(state, file)
    return loaded if accepts_site_faults else loaded.require_dependencies()


def load_arguments(flags: Mapping[str, str], environ: Mapping[str, str]) -> LoadedConfig:
    """Like `load_config`, but ignore configuration files and the revision that a node has saved.

    Raises:
        ConfigError: The arguments are invalid. A missing dependency of a site is not an error.
    """
    state = _LoadState()
    _read_arguments(state, flags, environ, Path.cwd())
    return _finish(state, None, None)


def _merge_saved_revision(state: _LoadState, file: Path | None) -> LoadedConfig:
    complete = _copy(state)
    _fill_defaults(complete)
    values = complete.values
    if state.errors:
        return _finish(state, file, None)
    data_dir = values["node.data_dir"]
    saved, record = load_saved_revision(data_dir), read_import_record(data_dir)
    file_state = FileState.EQUAL
    if saved is not None:
        file_state = _compare_file(state, record, digest_settings(saved.text))
    if _ORIGIN_KEY in state.argument_paths and _is_single_node(values) and not record.has_peers:
        if saved is None or file_state.runs_file:
            _check_origin_of_file(state, file)
        else:
            _check_origin_of_revision(complete, saved, record)
    if saved is None:
        is_damaged = os.access(REVISION.locate(data_dir), os.F_OK)
        is_new_member = values["cluster.join"] and not record.has_peers
        is_missing = is_damaged or is_new_member or record.has_revision
        return _finish(state, file, None).with_missing_revision(is_missing=is_missing)
    try:
        return _finish(state, file, saved, file_state)
    except ConfigError as error:
        with contextlib.suppress(ConfigError):
            return replace(_finish(state, file, None), revision_error=error).with_missing_revision()
        raise


def _has_origin_rules(state: _LoadState) -> bool:
    """Whether a file or a revision has rules or settings that would apply to `--origin`."""
    own_paths = state.values.keys() - state.argument_paths - {_ORIGIN_KEY}
    has_settings = any(path.startswith(_INHERITED_SECTIONS) for path in own_paths)
    return has_settings or any(not site.hosts for site in state.sites)


def _check_origin_of_file(local: _LoadState, file: Path | None) -> None:
    """Reject an `--origin` that would get the rules which the file has for another origin."""
    url, source = local.values[_ORIGIN_KEY], local.sources[_ORIGIN_KEY]
    if _has_origin_rules(local) and url is not None and local.file_origin not in (None, url):
        reason = f"{file} has rules for {local.file_origin}, which may be unsafe for {url}"
        move = shlex.join(["mv", str(file), f"{file}.old"])
        fix = f"to start without them, run `{move}`; to use them, remove the file's `origin.url`"
        _reject([f"{source}: {reason}; {fix}"])


def _check_origin_of_revision(local: _LoadState, saved: SharedText, record: ImportRecord) -> None:
    """Reject an `--origin` that would get the rules which the revision has for another origin.

    Dropping the rules instead could remove the access control of an application that has moved.
    """
    url, source = local.values[_ORIGIN_KEY], local.sources[_ORIGIN_KEY]
    if url is None or record.origin in (None, url):
        return
    revision = _LoadState(is_stored_revision=True)
    _read_document(revision, saved.name, saved.text, saved.locate)
    has_rules = _has_origin_rules(revision) or any(site.is_default for site in revision.sites)
    if not has_rules or revision.values.get(_ORIGIN_KEY) == url:
        return
    reason = (
        f"{saved.name}, saved in {local.values['node.data_dir']}, has rules for "
        f"{record.origin or 'other sites'}, which may be unsafe for {url}"
    )
    previous = f"with `--origin {record.origin}`" if record.origin else "without `--origin`"
    fix = (
        "to start without them, pass `--data NEW_DIRECTORY`; to edit or discard them, start "
        f"{previous}"
    )
    _reject([f"{source}: {reason}; {fix}"])


def load_node_values(
    flags: Mapping[str, str], environ: Mapping[str, str], config_file: Path | None
) -> tuple[dict[str, Any], Path | None]:
    """Return the node's own option values by path, and its file. Invalid values get their default.

    Unlike `load_config`, this reads no other file, so root can use it before it switches users.
    """
    state, base = _LoadState(skips_sites=True), Path.cwd()
    if (file := _find_file(state, environ, config_file, base)) is not None:
        _read_file(state, file, base)
    _read_arguments(state, flags, environ, base)
    _fill_defaults(state)
    return state.values, file


def _is_single_node(values: Mapping[str, Any]) -> bool:
    is_member = any(values.get(f"cluster.{key}") for key in ("join", "managed_ca", "control_plane"))
    return not is_member and len(values.get("cluster.peers") or ()) <= 1


def _compare_file(local: _LoadState, record: ImportRecord, active: str) -> FileState:
    return compare_file(local.own.digest, record, active, may_erase=_is_single_node(local.values))


def _copy(local: _LoadState) -> _LoadState:
    return replace(
        local,
        values=dict(local.values),
        sources=dict(local.sources),
        errors=list(local.errors),
        invalid_paths=set(local.invalid_paths),
    )


def _use_revision(state: _LoadState, shared: SharedText) -> tuple[str, ...]:
    """Replace the file's shared settings with a revision. Return its overridden options."""
    for path in filter(is_shared, state.values.keys() - state.argument_paths):
        del state.values[path], state.sources[path]
    shared, overridden = state.own.attach_files(shared), []
    cluster_state = _LoadState(errors=state.errors, is_stored_revision=shared.number > 0)
    _read_document(cluster_state, shared.name, shared.text, shared.locate)
    if isinstance(paths := cluster_state.values.get(CERTIFICATES_KEY), tuple):
        cluster_state.values[CERTIFICATES_KEY] = shared.attach_certificates(paths)
    state.invalid_paths |= cluster_state.invalid_paths
    for path, source in cluster_state.sources.items():
        if not is_shared(path):
            reason = "not allowed in the cluster configuration; move it to the node's own file"
            state.errors.append(f"{source}: {path}: {reason}")
        elif path not in state.argument_paths:
            state.values[path], state.sources[path] = cluster_state.values[path], source
        elif state.values[path] != cluster_state.values[path]:
            overridden.append(path)
    is_inherited = _ORIGIN_KEY in overridden and _has_origin_rules(cluster_state)
    if is_inherited and _is_single_node(state.values):
        written_for, url = cluster_state.values[_ORIGIN_KEY], state.values[_ORIGIN_KEY]
        state.errors.append(
            f"{state.sources[_ORIGIN_KEY]}: {shared.name} has rules for {written_for}, which may "
            f"be unsafe for {url}; to use them, restart the node without `--origin`"
        )
    state.sites, state.sites_text = cluster_state.sites, cluster_state.sites_text
    state.sites_source, state.misleading = cluster_state.sites_source, cluster_state.misleading
    if state.argument_sites:
        sites = [*state.sites, *state.argument_sites]
        state.sites, errors = read_sites(sites, lambda *_: SITE_FLAG, shared.locate)
        state.errors.extend(errors)
    return tuple(overridden)


def _reject(errors: Sequence[str]) -> None:
    if count := len(errors):
        text = f"the configuration has {format_count(count, 'error')}"
        raise ConfigError(text, faults=tuple(errors))


def _finish(
    local: _LoadState,
    file: Path | None,
    shared: SharedText | None,
    file_state: FileState = FileState.BEHIND,
) -> LoadedConfig:
    state = _copy(local)
    # An equal file is preferred, so that messages name the lines that the operator edits.
    if shared is None or digest_settings(shared.text) == local.own.digest:
        file_state = FileState.EQUAL
    elif file_state is FileState.EQUAL:  # On a canary node, `shared` is not the active revision.
        file_state = FileState.BEHIND
    runs_file = file_state.runs_file
    overridden = () if runs_file or shared is None else _use_revision(state, shared)
    _fill_defaults(state)
    if not state.invalid_paths:
        values = state.values
        awaits_sites = values["cluster.join"] or values["cluster.managed_ca"]
        has_own = local.own.digest or state.sites or any(map(is_shared, local.argument_paths))
        if shared is None and awaits_sites and not has_own:
            # Without a revision the node serves nothing yet. Certificates are checked for each
            # revision.
            values = values | {"https.certificates": ACME}
        state.errors.extend(find_conflicts(values, state.sources))
        source = state.sources["origin.url"]
        state.errors.extend(
            f"{source}: origin.url: {reason}"
            for reason in find_origin_conflicts(state.values, state.sites)
        )
        source = state.sources["https.certificates"]
        state.errors.extend(
            f"{source}: https.certificates: {reason}"
            for reason in find_https_conflicts(state.values, state.sites)
        )
        sites = join_sites(state.values, state.sites)
        state.errors.extend(find_demo_errors(values["cluster.name"], sites))
    _reject(state.errors)
    effective = tuple(
        EffectiveValue(option, state.values[option.path], state.sources[option.path])
        for option in OPTIONS
    )
    sites = join_sites(state.values, state.sites)
    private_files = (file, *local.own.list_secret_files()) if file else ()
    config = replace(_build_config(state.values, sites), private_files=private_files)
    if error := find_directory_limit_error(config):
        _reject([error])
    return LoadedConfig(
        config,
        effective,
        file,
        local,
        shared,
        state.sites_text,
        file_state,
        overridden,
        state.misleading,
    )


def load_values(file: Path, environ: Mapping[str, str]) -> dict[str, Any]:
    """Return all option values by path, using the default for any invalid one.

    This is for callers that only need to locate a node, so combinations are not validated.

    Raises:
        ConfigError: The file cannot be read or is not valid TOML.
    """
    state = _LoadState()
    _read_file(state, file.absolute(), Path.cwd())
    if not state.has_read_file:
        raise ConfigError(state.errors[0], faults=tuple(state.errors))
    _read_arguments(state, {}, environ, Path.cwd())
    _fill_defaults(state)
    return state.values


def _find_file(
    state: _LoadState, environ: Mapping[str, str], config_file: Path | None, base: Path
) -> Path | None:
    source = "--config"
    named = config_file
    if named is None and environ.get(CONFIG_VARIABLE):
        source = CONFIG_VARIABLE
        named = Path(environ[CONFIG_VARIABLE])
    if named is not None:
        path = base / named.expanduser()
        if config_files.is_config_file(path):
            return path
        state.errors.append(f"{source}: file not found: `{named}`")
        return None
    return next(filter(config_files.is_config_file, default_files(environ, base)), None)


def _read_file(state: _LoadState, file: Path, base: Path) -> None:
    name = str(file.relative_to(base)) if file.is_relative_to(base) else str(file)
    try:
        text = read_text(file)
    except ConfigError as error:
        state.errors.append(f"{name}: {error.message}")
        return
    _read_document(state, name, text, _locate_in(file.parent))
    state.file_origin = state.values.get(_ORIGIN_KEY)
    if not (state.errors or state.skips_sites):
        shared, _ = extract_shared(text)
        state.own = OwnText(shared, digest_settings(shared), file.parent)


def _read_document(state: _LoadState, name: str, text: str, locate: PathResolver) -> None:
    try:
        document, rest = parse_text(text)
    except tomllib.TOMLDecodeError as error:
        match = re.search(r"\(at line (\d+), column (\d+)\)", str(error))
        location = f"{name}:{match[1]}" if match else name
        reason = re.sub(r" \(at .*\)", "", str(error))
        reason = reason[:1].lower() + reason[1:]
        state.errors.append(f"{location}: invalid TOML: {reason}")
        return
    state.has_read_file = True
    find_lines = functools.cache(find_key_lines)

    def where(*path: str) -> str:
        """Return `FILE:LINE` for a key, or for the nearest table that contains it."""
        number = find_nearest_line(find_lines(text if path[0] == SITES_KEY else rest), path)
        return f"{name}:{number}" if number else name

    for section, table in document.items():
        if section == SITES_KEY and state.skips_sites:
            continue
        if section == SITES_KEY:
            state.sites, errors = read_sites(table, where, locate)
            if errors and state.is_stored_revision:
                with misleading_settings.tolerate():
                    sites, remaining = read_sites(table, where, locate)
                if not remaining:
                    state.sites, state.misleading, errors = sites, tuple(errors), []
            before, found, _ = f"\n{text}".partition(f"\n[[{SITES_KEY}")
            line = before.count("\n") + 1
            state.sites_source = f"{name}:{line}" if found else name
            state.sites_text = SitesText(name, text, len(state.sites))
            state.errors.extend(errors)
            continue
        _read_table(state, where, section, table, locate)


def _read_table(
    state: _LoadState, where: KeyLocator, section: str, table: object, locate: PathResolver
) -> None:
    if section not in SECTIONS:
        is_section = isinstance(table, dict)
        kind = "section" if is_section else "key"
        state.errors.append(
            f"{where(section)}: unknown {kind} `{section}`{_suggest(section, is_section)}"
        )
        return
    if not isinstance(table, dict):
        state.errors.append(
            f"{where(section)}: `{section}` must be a section; write `[{section}]` above its keys"
        )
        return
    for key, item in table.items():
        path = f"{section}.{key}"
        source, option = where(section, key), _OPTIONS.get(path)
        if option is None:
            state.errors.append(f"{source}: unknown key `{path}`{_suggest(path, False)}")
            continue
        try:
            value = option.kind.parse_toml(item)
        except UnitError as error:
            state.add_error(option, source, error.message)
            continue
        _accept(state, option, value, source, locate)


def _read_arguments(
    state: _LoadState, flags: Mapping[str, str], environ: Mapping[str, str], base: Path
) -> None:
    """Apply the environment, then the flags."""
    _check_variable_names(state, environ)
    for arguments in resolve_arguments(flags, environ):
        state.argument_paths |= frozenset(arguments)
        for path, (text, source) in arguments.items():
            if (error := find_key_error(path)) is not None:
                state.errors.append(f"{source}: {error}")
            else:
                _read_text(state, _OPTIONS[path], text, source, base)
    if SITE_FLAG in flags:
        _add_sites(state, flags, base)
    for local, source in list_argument_paths(flags, environ):
        state.set(_OPTIONS[PERMIT_KEY], (*state.values.get(PERMIT_KEY, ()), local), source)


def find_key_error(path: str) -> str | None:
    """Return why `--set` cannot set the key `path`, or None if it can."""
    if path.partition(".")[0] == SITES_KEY:
        return f"`{path}` belongs to a site; use `{SITE_FLAG} HOST=ORIGIN` or a configuration file"
    return None if path in _OPTIONS else f"unknown key `{path}`{_suggest(path, False)}"


def _add_sites(state: _LoadState, flags: Mapping[str, str], base: Path) -> None:
    """Append the sites of `--site` to those of the file."""
    try:
        tables = tomllib.loads(render_sites(flags))[SITES_KEY]
    except UnitError as error:
        state.errors.append(error.message)
        return
    if state.sites and not any(site.hosts for site in state.sites):
        reason = "the file's rules do not apply to it; add `[[site]]` above the rules instead"
        state.errors.append(f"{SITE_FLAG}: {reason}")
        return
    state.sites, errors = read_sites(
        [*state.sites, *tables], lambda *_: SITE_FLAG, _locate_in(base)
    )
    state.argument_sites = state.sites[-len(tables) :]
    state.sites_source = state.sites_source or SITE_FLAG
    state.errors.extend(errors)


def _check_variable_names(state: _LoadState, environ: Mapping[str, str]) -> None:
    if (mode := environ.get("NEUROCACHE_TLS")) in ("acme", "auto", "off"):
        hint = f"for `--tls {mode}`, set `NEUROCACHE_HTTPS`"
        state.errors.append(f"environment: `NEUROCACHE_TLS` names the files of `ctl`; {hint}")
    for name in sorted(environ.keys() - KNOWN_VARIABLES):
        if not name.startswith(_ENVIRONMENT_PREFIX) or name == CONFIG_VARIABLE:
            continue
        is_ours = name in (*_CTL_VARIABLES, *_DEVELOPMENT_VARIABLES)
        if is_ours or _FOREIGN_VARIABLE.fullmatch(name):
            continue
        hint = _suggest_spelling(name, (option.environment_name for option in OPTIONS))
        state.errors.append(f"environment: unknown variable `{name}`{hint}")


def _read_text(state: _LoadState, option: Option, text: str, source: str, directory: Path) -> None:
    try:
        value = option.kind.parse(text)
    except UnitError as error:
        state.add_error(option, source, error.message)
        return
    _accept(state, option, value, source, _locate_in(directory))


def _accept(
    state: _LoadState, option: Option, value: Any, source: str, locate: PathResolver
) -> None:
    """Check the range, make paths absolute, and override any value of lower precedence."""
    if (error_text := option.check_range(value)) is not None:
        state.add_error(option, source, error_text)
        return
    if option.kind.is_path:
        value = _make_absolute(value, locate)
    state.set(option, value, source)


def _make_absolute(value: Any, locate: PathResolver) -> Any:
    """Resolve a path or a tuple of paths. Keywords such as `auto` are returned unchanged."""
    if isinstance(value, tuple):
        return tuple(_make_absolute(item, locate) for item in value)
    return locate(value) if isinstance(value, Path) else value


def _locate_in(directory: Path) -> PathResolver:
    return lambda path: (directory / path.expanduser()).absolute()


def _fill_defaults(state: _LoadState) -> None:
    for option in OPTIONS:
        if option.path not in state.values:
            value = option.default if option.derive is None else option.derive(state.values)
            state.set(option, value, "default")


def _suggest(path: str, is_section: bool) -> str:
    """Return a suffix with a hint or the most similar known name, or an empty string."""
    if is_section:
        names = [*SECTIONS, SITES_KEY]
    else:
        names = [option.path for option in OPTIONS]
        key = path.rpartition(".")[2]
        same = [option.path for option in OPTIONS if option.key == key]
        if same:
            return f"; did you mean `{same[0]}`?"
    return _suggest_spelling(path, names)


def _suggest_spelling(name: str, known: Iterable[str]) -> str:
    """Suggest a name that `name` misspells or abbreviates. Common words alone are no similarity."""
    for near in difflib.get_close_matches(name, known):
        ours, theirs = re.split("[._]", name), re.split("[._]", near)
        wrong = "".join(word for word in ours if word not in theirs)
        right = "".join(word for word in theirs if word not in ours)
        if not (wrong and right) or difflib.get_close_matches(wrong, [right], cutoff=0.7):
            return f"; did you mean `{near}`?"
    return ""


def _build_config(values: Mapping[str, Any], sites: tuple[SiteConfig, ...]) -> Config:
    sections = {
        section: section_type(
            **{
                option.attribute: values[option.path]
                for option in OPTIONS
                if option.section == section
            }
        )
        for section, section_type in SECTIONS.items()
    }
    return Config(**sections, sites=sites)
