"""The object API below /cache/."""
