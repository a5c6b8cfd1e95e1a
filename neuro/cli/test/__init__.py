"""`neurocache test`: commands for local test clusters. subcommand_table.py registers them."""
