"""Content between nodes: questions, answers, and who holds what."""
