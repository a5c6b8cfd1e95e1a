"""One configuration for all nodes: checked by all, tasted by one, taken by all, or given up."""
