"""Background checks: the requests that keep cached objects usable and current."""
