# -- The inputs of GPT-2, in the order of the last axis of its tensors.
#
# `tokens` is an array of ViewFeatures, and `features` an array of CandidateFeatures. Each struct
# has only floats, so it is also a vector. The `describe_*` functions in navigation_next_pages.pxi
# compute the values, and scale them with a square root or a logarithm. For an ablation, remove the
# assignment of a field there.
#
# Changing an input or the order requires a new INPUT_VERSION and `make models`.

INPUT_VERSION = 1

# The sources of candidates. Most are counts of what other sessions viewed.
cdef enum Source:
    FROM_PAGE  # directly after this page
    FROM_LAST_TWO  # directly after the session's last two pages
    FROM_PREVIOUS  # directly after the previous page
    FROM_OLDER  # directly after the pages before that
    LATER_THAN_PAGE  # later than this page
    LATER_THAN_OLDER  # later than the other pages of the history
    EARLIER_THAN_PAGE  # earlier than this page
    FROM_DIRECTORY  # directly after any page of this directory
    FROM_SECTION  # directly after any page of this section
    LINKED  # the page's links, weighted by their position and shape
    SOURCE_COUNT

# How similar another URL is to the page's URL.
ctypedef struct TextFeatures:
    float common_prefix  # share of the longer path that both begin with
    float common_words  # Jaccard similarity of their words
    float is_same_directory
    float is_in_subdirectory
    float is_in_parent_directory  # at any level above
    float is_same_pattern
    float depth_difference  # in path segments, up to 3

# A click from the previous page to a page.
ctypedef struct ClickFeatures:
    float next_share  # the page's share of the views directly after the previous page
    float later_share  # its share of the views later in those sessions
    float earlier_share  # its share of the views earlier in those sessions
    float directory_share  # its share of the clicks from the previous page's directory
    float site_share  # its share of the site's recent clicks
    float is_return  # the session has viewed the page before
    float is_back  # the session came to the previous page from it
    float is_linked
    float link_position  # 1 for the first link, and near 0 for the last
    float is_alphabetically_later
    TextFeatures text

# A token: one view in the session's history.
ctypedef struct ViewFeatures:
    float is_present  # 0 for padding
    float is_first_view
    float position  # in the history, counted from its oldest view
    float page_views
    float page_click_rate  # how often a view of the page is followed by a click
    float site_click_rate
    float site_repeat_rate  # how often a click returns to a page that the session has viewed
    float confirmed_share  # of the page's clicks, those to a target that two clients chose
    float page_clicks
    float has_links
    float link_count
    float site_clicks
    ClickFeatures click  # the click that led to this view; zeros for the first view
    ClickFeatures usual_click  # the mean of the site's recent clicks

# Estimates of a candidate's share of the next clicks.
ctypedef struct Shares:
    float sources[<int>SOURCE_COUNT]  # indexed by `Source`
    float rule_score  # the hand rule's score
    float site_clicks  # its share of the site's recent clicks
    float site_views  # its share of the site's recent views
    float trend  # its share of about the last TREND_VIEWS views
    float candidate_clicks  # its share of the recent clicks on all candidates

# One candidate for the next page.
ctypedef struct CandidateFeatures:
    float is_present  # 0 for padding; network.py expects it first
    float clicks_from_page
    float recent_clicks  # from any page
    float is_seen  # the session has viewed it
    float recency  # 1/n if the session viewed it n pages ago
    float repeat_rate  # how often a click on it is a return; 0 unless it was seen
    float proximity_after  # 1/n for the n-th URL after the page in alphabetical order
    float proximity_before  # 1/n for the n-th URL before the page
    float words_of_previous  # Jaccard similarity of its words and those of the previous page
    float is_linked
    float is_unlinked  # the page has links, but none to it
    float is_linked_from_previous
    float link_position  # 1 for the first link, and near 0 for the last
    float position_click_rate  # how often links at that position are clicked
    float linking_pages  # share of the site's pages that link to it, which is high for menus
    float shape_share  # its URL shape's share of the clicks from pages with this page's shape
    TextFeatures text
    Shares root_shares  # square roots, which distinguish the large shares
    Shares log_shares  # logarithms, which distinguish the small shares

TOKEN_SIZE = sizeof(ViewFeatures) // sizeof(float)
FEATURE_COUNT = sizeof(CandidateFeatures) // sizeof(float)
