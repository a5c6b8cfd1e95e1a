"""Configuration schema and loader.

`load_config` merges flags, environment variables and a TOML file into an immutable, validated
`Config`. This package only describes and parses settings; `neuro.server` applies them. A `Config`
contains the paths of secret files, never their contents.

In the order in which a setting passes through them:

1. `option_declaration` declares an option: node sections are in `schema` and `sections`, and
   `[[site]]` tables and recipes in `sites`.
2. `load` merges the sources. `file_snapshot` reads the files, and `overrides` the flags and
   variables. `toml_table` converts tables, `value_types` single values, and `secret` reads secrets.
3. `validation` checks combinations, and `directories` what a directory origin would publish.
   `demo_mode` rejects real origins on a node of the demo. `site_dependencies` finds the sites whose
   files are missing. `cache_sizing` derives the sizes.
4. In a cluster, `shared_sections` separates what all nodes share, and `revision` packages it.
   `file_import` compares a node's file with the active revision. `diff` and `removals` describe a
   change.

`site_edits` edits one site's text. `key_lines` and `rule_sources` find the line of a key or a rule.
`misleading_settings` keeps the revisions of earlier releases valid. `data_files` declares the files
in the data directory.
"""

from __future__ import annotations

from neuro.config.load import LoadedConfig, load_config
from neuro.config.option_declaration import Option
from neuro.config.schema import OPTIONS, Config

__all__ = ["OPTIONS", "Config", "LoadedConfig", "Option", "load_config"]
