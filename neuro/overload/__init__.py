"""The line before an origin that has more to do than it can: nobody is refused for good."""
