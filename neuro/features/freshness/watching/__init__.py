"""Runs the rules on the nodes of a region: one watches a site, and all report and check."""
