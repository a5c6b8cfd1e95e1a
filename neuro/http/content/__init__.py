"""Response content: byte ranges and multipart responses (`ranges`), and digests (`digest`)."""
