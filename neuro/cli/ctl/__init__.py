"""`neurocache ctl`: one module per group of subcommands, all registered in subcommand_table.py."""
