"""Large objects: a manifest and slices, and the parts that an answer needs of them."""
