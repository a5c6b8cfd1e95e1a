"""Commands that inspect the local host and its configuration: `doctor`, `paths_and_addresses` and
`config`.
"""
