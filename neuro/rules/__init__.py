"""The rules that an operator writes for a site, ready for requests."""
