"""Reads the pages that a site lists, and reports how that list changes."""
