"""The slices package."""
