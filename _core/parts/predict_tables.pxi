# Bounded count tables of the predictor: URLs, their successors and active clients.
#
# A URL is identified by a stamp, which combines its slot with the slot's generation. References to
# an evicted URL are detected when they are used, so eviction does not have to search the tables.

from libc.math cimport exp, log, logf
from libc.stdint cimport int8_t, int32_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy, memmove, memset

cdef enum:
    SUCCESSORS = 32  # per URL; more did not improve results on any trace
    CONTEXT_SUCCESSORS = 10  # per sequence of two or three URLs
    HISTORY = 8  # recent requests kept per session
    POPULAR = 24
    TEMPLATE_URLS = 8  # newest URLs kept per template
    FILTER_WORDS = 128
    FILTER_BITS = 8192  # per session; once it fills up, most of the session's votes are dropped
    CLIENT_SUCCESSORS = 2
    MARK_WAYS = 4  # 64 bytes: one cache line
    CONTEXT_WAYS = 4
    SLOT_BITS = 20

    VOTE_NEXT = 1
    VOTE_PART = 2
    VOTE_NEAR = 3
    VOTE_TEMPLATE = 4
    VOTE_VISIT = 5
    VOTE_RETURN = 6
    VOTE_KIND = 7
    VOTE_ANOTHER = 8


cdef struct Successor:
    uint32_t url
    float weight


cdef struct Successors:
    float total
    Successor items[SUCCESSORS]


cdef struct Context:  # a sequence of two or three URLs
    uint64_t key
    uint32_t used  # number of the last request that used it
    float total
    Successor items[CONTEXT_SUCCESSORS]


cdef struct UrlEntry:  # per-URL data read for every candidate; one cache line
    uint32_t stamp  # 0: the slot is free
    uint32_t template
    uint32_t directory
    uint32_t latest_successor
    float visits  # sessions that requested it
    float returns  # sessions that requested it again
    double recent  # exponentially decayed visits, scaled by `Tables.unit`
    uint64_t size_bytes
    uint32_t last  # number of the last request
    uint32_t by_name  # slot of the next URL by file name
    uint32_t by_path  # slot of the next URL by full path
    uint32_t prediction_number  # number of the last prediction that had it as a candidate
    uint16_t pool_index
    uint8_t is_page


cdef struct SuccessorTable:  # successors of one URL
    Successors next
    Successors near  # within HISTORY requests, weighted by proximity
    Successors parts  # requested while it is the current page
    float opportunities[SUCCESSORS]  # page views by clients that did not have the subresource yet
    uint32_t generation  # number of URLs that used this slot before


cdef struct TemplateUrl:
    uint32_t url
    uint32_t directory


cdef struct Template:
    Successors near
    float visits  # sessions that requested one of its URLs
    float others  # sessions that requested a second one
    TemplateUrl newest[TEMPLATE_URLS]


cdef struct Client:
    uint64_t key
    double last_s
    double window_s
    uint32_t window_count
    uint32_t began  # number of the session's first request
    uint32_t count  # requests in this session
    uint32_t page  # the current page
    uint32_t since_page
    uint32_t older, newer  # LRU list links
    uint32_t sample, sample_number  # the prediction awaiting this client's next request
    float gap_s
    uint8_t is_bot
    uint32_t history[HISTORY]  # newest first
    uint8_t is_first  # whether the current URL is new to this session
    uint64_t seen[FILTER_WORDS]  # Bloom filter of URLs
    uint64_t votes[FILTER_WORDS]  # Bloom filter of votes


cdef struct Mark:  # records that a client has requested a URL
    uint32_t tag
    uint32_t last
    uint32_t[CLIENT_SUCCESSORS] next_urls  # the client's next requests, newest first


cdef struct Tables:
    UrlEntry *entries
    SuccessorTable *successor_tables
    Template *templates
    Context *contexts
    Mark *marks
    uint32_t url_count_max
    uint64_t context_mask, mark_mask  # masks for the set index
    uint32_t number  # requests so far
    double unit  # scale of `recent`; doubling it every half-life decays all counts lazily
    double growth
    double recent_total
    double visits_total
    uint32_t popular[POPULAR]


cdef inline uint64_t mix(uint64_t one, uint64_t other) noexcept nogil:
    cdef uint64_t value = (one ^ (other * <uint64_t> 0x9E3779B97F4A7C15)) * <uint64_t> 0xBF58476D1CE4E5B9
    value ^= value >> 31
    value *= <uint64_t> 0x94D049BB133111EB
    return value ^ (value >> 29)


cdef inline UrlEntry *entry_of(Tables *t, uint32_t stamp) noexcept nogil:
    """Return the entry for a stamp, or NULL if the URL was evicted."""
    cdef UrlEntry *entry = &t.entries[stamp & ((1 << SLOT_BITS) - 1)]
    return entry if entry.stamp == stamp and stamp != 0 else NULL


cdef inline SuccessorTable *successors_of(Tables *t, uint32_t stamp) noexcept nogil:
    return &t.successor_tables[stamp & ((1 << SLOT_BITS) - 1)]


cdef int add_successor(Successor *items, int capacity, uint32_t url, float weight) noexcept nogil:
    """Add weight to a successor and return its index. If full, replace the lightest."""
    cdef int at, lightest = 0
    for at in range(capacity):
        if items[at].url == url:
            items[at].weight += weight
            return at
        if items[at].url == 0:
            lightest = at
            break
        if items[at].weight < items[lightest].weight:
            lightest = at
    items[lightest].url = url
    items[lightest].weight = weight
    return lightest


cdef bint add_to_filter(uint64_t *filter, uint64_t key) noexcept nogil:
    """Add a key to a one-hash Bloom filter, and return whether it was new."""
    cdef uint64_t position = key % FILTER_BITS
    cdef uint64_t bit = <uint64_t> 1 << (position & 63)
    cdef bint is_new = (filter[position >> 6] & bit) == 0
    filter[position >> 6] |= bit
    return is_new


cdef bint may_vote(Client *client, uint64_t first, uint64_t second, uint64_t kind) noexcept nogil:
    """Allow one vote per session for each pair and kind, so that repetition adds no weight.

    A URL that is new to the session cannot have been voted for. Otherwise the Bloom filter decides:
    a false positive loses a vote, but never allows a second one.
    """
    return add_to_filter(client.votes, mix(mix(first, second), kind)) or client.is_first


cdef Context *context_of(Tables *t, uint64_t key, bint is_made) noexcept nogil:
    """Look up a context, or return NULL. With `is_made`, insert it by evicting its set's LRU entry.
    """
    cdef Context *ways = &t.contexts[(key & t.context_mask) * CONTEXT_WAYS]
    cdef Context *oldest = ways
    cdef int at
    for at in range(CONTEXT_WAYS):
        if ways[at].key == key:
            return &ways[at]
        if ways[at].used < oldest.used:
            oldest = &ways[at]
    if not is_made:
        return NULL
    memset(oldest, 0, sizeof(Context))
    oldest.key = key
    return oldest


cdef inline Mark *mark_set(Tables *t, uint64_t key) noexcept nogil:
    return &t.marks[(key & t.mark_mask) * MARK_WAYS]


cdef inline uint64_t kind_key(uint64_t client) noexcept nogil:
    """Return the key for a client's marks of templates instead of URLs."""
    return mix(client, VOTE_KIND)


cdef inline uint64_t sequence_key(Client *client) noexcept nogil:
    """Return the key for a client's marks of a URL in the context of the previous one."""
    return mix(client.key, client.history[1])


cdef uint32_t last_had(Tables *t, uint64_t client, uint32_t url) noexcept nogil:
    """Return the number of the client's last request for a URL, or 0 if unknown."""
    cdef Mark *found = find_mark(t, client, url)
    return 0 if found is NULL else found.last


cdef Mark *find_mark(Tables *t, uint64_t client, uint32_t url) noexcept nogil:
    """Return the mark of a client's request for a URL, or NULL."""
    cdef uint64_t key = mix(client, url)
    cdef Mark *ways = mark_set(t, key)
    cdef uint32_t tag = <uint32_t> (key >> 32) | 1
    cdef int at
    for at in range(MARK_WAYS):
        if ways[at].tag == tag:
            return &ways[at]
    return NULL


cdef void mark(Tables *t, uint64_t client, uint32_t url) noexcept nogil:
    cdef uint64_t key = mix(client, url)
    cdef Mark *ways = mark_set(t, key)
    cdef uint32_t tag = <uint32_t> (key >> 32) | 1
    cdef int at, oldest = 0
    for at in range(MARK_WAYS):
        if ways[at].tag == tag:
            oldest = at
            break
        if ways[at].last < ways[oldest].last:
            oldest = at
    if ways[oldest].tag != tag:
        memset(&ways[oldest], 0, sizeof(Mark))
        ways[oldest].tag = tag
    ways[oldest].last = t.number


# -- Count updates for one request. Each pair counts once per session.

cdef enum:
    TEMPLATE_REACH = 6

cdef double BURST_S = 4.0
"""A longer pause starts a new page view if the current request is not known to be a page."""


cdef inline uint64_t pair_key(uint32_t before, uint32_t last) noexcept nogil:
    return mix(before, last) | 1


cdef inline uint64_t triple_key(uint32_t first, uint32_t before, uint32_t last) noexcept nogil:
    return mix(mix(first, before), last) | 1


cdef void count_sequence(Tables *t, Client *client, uint32_t url) noexcept nogil:
    """Count a URL as the successor of the last one, two and three requests."""
    cdef uint32_t *past = client.history
    cdef SuccessorTable *table = successors_of(t, past[0])
    cdef Context *context
    cdef int length
    if entry_of(t, past[0]) is NULL or not may_vote(client, past[0], url, VOTE_NEXT):
        return
    table.next.total += 1
    add_successor(table.next.items, SUCCESSORS, url, 1)
    t.entries[past[0] & ((1 << SLOT_BITS) - 1)].latest_successor = url
    for length in range(2, min(<int>client.count, 3) + 1):
        context = context_of(
            t, pair_key(past[1], past[0]) if length == 2 else triple_key(past[2], past[1], past[0]), True
        )
        context.used = t.number
        context.total += 1
        add_successor(context.items, CONTEXT_SUCCESSORS, url, 1)


cdef void count_skip_grams(Tables *t, Client *client, uint32_t url, uint32_t template) noexcept nogil:
    """Count skip-grams from each recent request to a URL, and between their templates."""
    cdef UrlEntry *entry
    cdef SuccessorTable *table
    cdef Template *old
    cdef float weight
    cdef int distance
    for distance in range(1, min(<int>client.count, HISTORY) + 1):
        entry = entry_of(t, client.history[distance - 1])
        if entry is NULL or entry.stamp == url:
            continue
        weight = <float> 1.0 / distance
        if may_vote(client, entry.stamp, url, VOTE_NEAR):
            table = successors_of(t, entry.stamp)
            table.near.total += weight
            add_successor(table.near.items, SUCCESSORS, url, weight)
        if (distance <= TEMPLATE_REACH and entry.template != template
                and may_vote(client, entry.template, template, VOTE_TEMPLATE)):
            old = &t.templates[entry.template]
            old.near.total += weight
            add_successor(old.near.items, SUCCESSORS, template, weight)


cdef void count_subresource(Tables *t, Client *client, uint32_t url) noexcept nogil:
    """Count a URL as a subresource of the client's current page."""
    cdef SuccessorTable *table = successors_of(t, client.page)
    cdef int at
    if entry_of(t, client.page) is NULL or not may_vote(client, client.page, url, VOTE_PART):
        return
    table.parts.total += 1
    at = add_successor(table.parts.items, SUCCESSORS, url, 1)
    if table.parts.items[at].weight == 1:
        table.opportunities[at] = 1


cdef void open_page(Tables *t, Client *client, uint32_t url) noexcept nogil:
    """Start a page view, counting an opportunity for each subresource that the client lacks."""
    cdef SuccessorTable *table = successors_of(t, url)
    cdef int at
    client.page = url
    client.since_page = 0
    for at in range(SUCCESSORS):
        if table.parts.items[at].url == 0:
            return
        if last_had(t, client.key, table.parts.items[at].url) == 0:
            table.opportunities[at] += 1


cdef void count_visit(Tables *t, UrlEntry *entry) noexcept nogil:
    """Count one more session for a URL, and update the exact set of the most popular URLs."""
    cdef int at, least = 0
    cdef UrlEntry *other
    cdef double lowest = 1e300
    entry.visits += 1
    entry.recent += t.unit
    t.visits_total += 1
    t.recent_total += t.unit
    for at in range(POPULAR):
        if t.popular[at] == entry.stamp:
            return
        other = entry_of(t, t.popular[at])
        if other is NULL or other.recent < lowest:
            lowest = 0 if other is NULL else other.recent
            least = at
    if entry.recent > lowest:
        t.popular[least] = entry.stamp


cdef void record_newest(Template *template, UrlEntry *entry) noexcept nogil:
    """Move a URL to the front of its template's newest URLs."""
    cdef int at = 0
    while at < TEMPLATE_URLS - 1 and template.newest[at].url != entry.stamp and template.newest[at].url != 0:
        at += 1
    memmove(&template.newest[1], &template.newest[0], at * sizeof(TemplateUrl))
    template.newest[0].url = entry.stamp
    template.newest[0].directory = entry.directory


cdef void age(Tables *t) noexcept nogil:
    """Decay popularity by growing its unit, and rescale long before it would overflow."""
    cdef uint32_t slot
    t.unit *= t.growth
    if t.unit < 1e100:
        return
    for slot in range(t.url_count_max + 1):
        t.entries[slot].recent /= t.unit
    t.recent_total /= t.unit
    t.unit = 1


cdef void record_client_successor(Tables *t, uint64_t key, uint32_t before, uint32_t url) noexcept nogil:
    """Record a client's own successor. It affects only that client, so votes are not limited."""
    cdef Mark *found = find_mark(t, key, before)
    if found is not NULL and found.next_urls[0] != url:
        found.next_urls[1] = found.next_urls[0]
        found.next_urls[0] = url


cdef void record_visit(Tables *t, Client *client, UrlEntry *entry) noexcept nogil:
    """Count first and repeated requests for a URL and for its template."""
    cdef Template *template = &t.templates[entry.template]
    cdef uint32_t had = last_had(t, client.key, entry.stamp)
    if may_vote(client, entry.stamp, 0, VOTE_VISIT):
        count_visit(t, entry)
    elif had >= client.began and may_vote(client, entry.stamp, 0, VOTE_RETURN):
        entry.returns += 1
    if had >= client.began:
        return
    if add_to_filter(client.votes, mix(entry.template, VOTE_KIND)):
        template.visits += 1
    elif add_to_filter(client.votes, mix(entry.template, VOTE_ANOTHER)):
        template.others += 1


cdef void learn_request(Tables *t, Client *client, UrlEntry *entry, double now_s) noexcept nogil:
    """Update all counts for one request. The client's session may have just started."""
    cdef uint32_t url = entry.stamp
    cdef bint is_new_view = (
        entry.is_page or client.count == 0
        or (now_s - client.last_s > BURST_S and not is_page(t, client.page))
    )
    client.is_first = add_to_filter(client.seen, mix(url, 0))
    if not client.is_bot:
        if client.count:
            count_sequence(t, client, url)
            count_skip_grams(t, client, url, entry.template)
            if client.page and client.page != url:
                count_subresource(t, client, url)
        record_visit(t, client, entry)
    if client.count:
        record_client_successor(t, client.key, client.history[0], url)
        record_client_successor(t, sequence_key(client), client.history[0], url)
    if is_new_view:
        open_page(t, client, url)
    else:
        client.since_page += 1
    client.gap_s = <float> (now_s - client.last_s) if client.count else 0
    memmove(&client.history[1], &client.history[0], (HISTORY - 1) * sizeof(uint32_t))
    client.history[0] = url
    client.count += 1
    client.last_s = now_s
    entry.last = t.number
    record_newest(&t.templates[entry.template], entry)
    mark(t, client.key, url)
    mark(t, sequence_key(client), url)
    mark(t, kind_key(client.key), entry.template)


cdef inline bint is_page(Tables *t, uint32_t url) noexcept nogil:
    cdef UrlEntry *entry = entry_of(t, url)
    return entry is not NULL and entry.is_page
