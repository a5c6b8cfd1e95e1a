"""Generators of the reference pages and other derived files: `make generate`.

Their output is checked in, so that it can be read in the repository and a review shows how a change
affects it. Each file has a test that fails if the file is out of date. `__main__` lists the files.
"""
