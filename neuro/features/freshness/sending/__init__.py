"""The one path of all background requests: their queue, budget, pace and pause."""
