"""Configuration schema and loader.

`load_config` merges flags, environment variables and a TOML file into an immutable, validated
`Config`. This package only describes and parses settings; `neuro.server` applies them. A `Config`
contains the paths of secret files, never their contents.

Options are declared with `option_declaration.option`: node sections in `schema` and `sections`,
`[[site]]` tables in `sites`. `value_types` parses single values, `load` merges the sources, and
`validation` checks combinations. `revision` packages the cluster configuration, and
`reference_docs` generates the reference page.

`site_dependencies` finds the sites whose files are missing, `site_edits` edits one site's text, and
`file_import` compares a node's file with the active revision.
"""

from __future__ import annotations

from neuro.config.load import LoadedConfig, load_config
from neuro.config.option_declaration import Option
from neuro.config.schema import OPTIONS, Config

__all__ = ["OPTIONS", "Config", "LoadedConfig", "Option", "load_config"]
