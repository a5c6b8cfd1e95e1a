"""Stage 3 of prediction: the URLs that clients may request next.

`neuro.native.Navigation` derives these *candidates* from the click counts and from links.
`page_reader` supplies the links and the subresources of cached pages, which `neuro.edge.parsing`
finds. `sequences` predicts the next video segment or numbered page.
"""
