"""What a site does with a request: where it goes, what is decided, and how that is told."""
