"""Decides whether the content of a page has changed when its bytes have."""
