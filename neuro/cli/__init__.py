"""The `neurocache` command line interface, built with typer.

`main` defines the root command and `ctl.subcommand_table` the `ctl` group. Both list their
subcommands in a table, and import a subcommand's module only when it is used. Each such module has
an `app`; see `neuro.cli.typer_extensions`. This package contains only argument
handling, output formats and exit codes.
"""
