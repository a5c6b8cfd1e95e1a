"""`neurocache test`: commands for local test clusters. command.py registers them."""
