"""What may change in a running node, by whom, and what it earned."""
