"""Reads the pages that a site lists in its sitemap or feed, and reports how that list changes."""
