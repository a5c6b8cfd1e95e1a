"""The reference page of the configuration, made from the schema.

Owns its text: `python -m neuro.config.reference > docs/reference/configuration.md`. A test compares
the page in the repository with what this gives.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from neuro.config.option import COMMON
from neuro.config.schema import OPTIONS, SECTIONS
from neuro.config.sites.reading import SITES_KEY, describe_values, list_tables, render_tables
from neuro.config.sites.schema import SiteConfig

if TYPE_CHECKING:
    from neuro.config.option import Option

_INTRODUCTION = """\
# Configuration

Made by `python -m neuro.config.reference`; do not edit by hand.

{common}
`neurocache serve --help` shows these, `neurocache serve --help-all` every option. All have
defaults.

# Three ways to set an option

Every option can be given in three ways. The first of these that sets it wins:

1. a flag of `neurocache serve`,
2. an environment variable,
3. a key in a TOML file: the one named by `--config` or `NEUROCACHE_CONFIG`, else the first that
   exists of `./neurocache.toml`, `$XDG_CONFIG_HOME/neurocache/config.toml` (by default below
   `~/.config`) and `/etc/neurocache/config.toml`. One file is read; files are not merged.

Unknown keys, sections and `NEUROCACHE_*` variables are errors; options of earlier versions get a
warning. All faults are reported at once, each
with its file and line. `neurocache serve --check-config` prints what would be in force, and where each
value comes from; it exits with 0, or with 2 when there are faults.

**Values.** Sizes are whole numbers with a unit: `256MiB` or `256M`, `64KiB`, `10MB`; in the file also
plain bytes. Addresses to listen on are `HOST:PORT`; `:8080` and `localhost:8080` are 127.0.0.1, `*:8080`
is every address. An origin with a port needs no `http://`. Durations are whole numbers with a unit: `250ms`, `10s`, `5m`, `1h30m`. Relative paths start at
the file's directory, or at the working directory for flags and variables. Secrets stand in files of
their own, never in a value.

`neurocache config init` writes a file with the common ones explained, `neurocache config show --effective`
what counts and why, `neurocache config validate FILE` finds faults.
"""
_EXAMPLES = """\
# Examples

A cache of 50 GiB on the disk, 2 GiB of it in memory too, before one server, with a log for machines:

```toml
[node]
cache_size = "50GiB"
memory = "2GiB"

[origin]
url = "http://127.0.0.1:9000"

[log]
format = "json"
```

Behind nginx on the same machine, which ends https and says who the client is:

```toml
[edge]
bind = "127.0.0.1:8080"
trusted_proxies = "127.0.0.1"

[origin]
url = "http://127.0.0.1:9000"
```

Two sites; the first has two servers, keeps its static files for a day, and ignores what advertisers add to
its URLs:

```toml
[[site]]
hosts = ["shop.example.org"]
origins = ["http://10.0.0.5:8000", "http://10.0.0.6:8000"]

[site.key]
ignore_tracking_parameters = true

[[site.ttl]]
path = ["/static/*"]
ttl = "1d"
mode = "override"

[[site]]
hosts = ["blog.example.org"]
origins = ["http://10.0.0.7:8000"]
```
"""

_SITES_INTRODUCTION = """\
# Sites

Sites stand in the file only, one `[[site]]` each; the tables below belong to the `[[site]]` above
them. `--origin URL` alone makes one site with the host `*`. [The guide](../guides/sites.md) says what
to write for which purpose.

A path pattern is compared with the whole path, without the query: `*` stands for any characters,
`/` included. Before that, percent-encoded characters are decoded, `//` becomes `/`, and `.` and `..`
are resolved; rules that widen what is stored pass over paths that are spelled in such a way.
Redirects and rewrites decode all escapes except `%2F` and do not merge `//`; `$1` keeps the client's
spelling. A pattern may not contain a `.` or `..` segment.

```toml
[[site]]
hosts = ["shop.example.org", "*.shop.example.org"]
origins = ["http://10.0.0.5:8000"]

[site.key]
ignore_tracking_parameters = true

[[site.ttl]]
path = ["/static/*"]
ttl = "1d"
mode = "override"
```
"""


def render_reference() -> str:
    """The whole page in Markdown."""
    introduction = _INTRODUCTION.replace("{common}", _render_common())
    parts = [introduction, _render_index(), _EXAMPLES, "# Options\n"]
    for section, section_type in SECTIONS.items():
        parts.append(f"## `[{section}]`\n\n{(section_type.__doc__ or '').strip()}\n")
        rows = ["| key | sets | takes | default | flag, variable |", "|---|---|---|---|---|"]
        rows += [_render_option(option) for option in OPTIONS if option.section == section]
        parts.append("\n".join(rows) + "\n")
    parts.append(_SITES_INTRODUCTION)
    parts.extend(render_tables(SiteConfig, SITES_KEY, is_array=True))
    return "\n".join(parts)


def _render_common() -> str:
    """What people need, by what they are after."""
    options = {option.path: option for option in OPTIONS}
    rows = ["| for | option | flag | sets |", "|---|---|---|---|"]
    for title, paths in COMMON.items():
        for path in paths:
            option = options[path]
            link = f"[`{path}`](#{option.section})"
            rows.append(f"| {title} | {link} | `{option.flag}` | {option.help} |")
            title = ""
    return "\n".join(rows) + "\n"


def _render_index() -> str:
    """Each section with its keys, for whoever knows what it is about but not its name."""
    rows = ["# Index", "", "| section | for | keys |", "|---|---|---|"]
    for section, section_type in SECTIONS.items():
        keys = ", ".join(f"`{option.key}`" for option in OPTIONS if option.section == section)
        text = (section_type.__doc__ or "").strip().splitlines()[0].rstrip(".")
        rows.append(f"| [`[{section}]`](#{section}) | {text} | {keys} |")
    for path, text, names_of_keys in list_tables(SiteConfig, SITES_KEY, is_array=True):
        names = ", ".join(f"`{key}`" for key in names_of_keys)
        anchor = path.strip("[]").replace(".", "")
        rows.append(f"| [`{path}`](#{anchor}) | {text} | {names} |")
    return "\n".join(rows) + "\n"


def _render_option(option: Option) -> str:
    default = option.default_text or f"`{option.format(option.default)}`"
    reason = f" ({option.reason})" if option.reason else ""
    names = f"`{option.flag}`<br>`{option.environment_name}`"
    takes = describe_values(option.kind, option.minimum, option.maximum)
    return f"| `{option.key}` | {option.help} | {takes} | {default}{reason} | {names} |"


if __name__ == "__main__":
    sys.stdout.write(render_reference())
