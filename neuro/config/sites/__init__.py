"""Schema and loader for `[[site]]` tables (virtual hosts).

`schema` declares `SiteConfig`; its nested tables are in `origins`, `rules`, `access` and `purge`,
and `conditions` has the keys that all rules share. `site_value_types` and
`wildcard_values` parse their values, and `site_loader` reads all sites of a file. The docstrings of
table classes appear on the reference page.

`recipe_files` has the rules of the recipes, and `recipe_merge` adds them to a site. `json_schema`
derives the schema of the dashboard's site forms, which web/src/components/sites renders.
"""
