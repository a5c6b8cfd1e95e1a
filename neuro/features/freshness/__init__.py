"""Keeps pages current."""
