"""Stage 3 of prediction: the URLs that clients may request next.

`neuro.native.Navigation` derives candidates from the counts and from links. `page_reader` supplies
those links and the subresources, which `neuro.edge.parsing` finds. `sequences` predicts the next
segment or numbered page.
"""
