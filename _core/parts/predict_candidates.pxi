# Candidate generation: collects a client's possible next URLs from the count tables, ranks them
# with a heuristic and computes the networks' features.

cdef enum:
    CANDIDATES = 40
    ROWS = 41  # the candidates plus "none of them"
    INPUTS = 40
    POOL_SIZE = 448
    REACH_OF_NEW = 4  # older skip-grams add weight to candidates but propose no new ones
    TEMPLATE_REACH_OF_NEW = 3
    NEIGHBORS = 5
    NEIGHBOR_STEPS = 16

    IN_RULE = 0
    IN_PPM = 1
    IN_ORDER_1 = 2
    IN_NEAR = 5
    IN_TEMPLATE = 8
    IN_RECENT = 12
    IN_CONTEXT = 31  # features from here on are the same for all candidates

cdef float SMOOTHING = 0.003
"""Smoothing added to a share before its logarithm: about one count in 300."""
cdef float LOG_SMOOTHING = logf(SMOOTHING)


cdef struct Candidate:
    uint32_t url
    uint32_t had
    float ppm
    float orders[3]
    float near
    float part
    float hazard
    float template
    float by_name
    float by_path
    float own  # 1 if this client went there from here last time, 1/2 if the time before
    float own_pair  # the same for the last two URLs
    uint32_t had_kind
    float is_latest
    float rule


cdef struct Scratch:  # working memory for one prediction
    uint32_t number
    int count
    float rest  # PPM escape probability: the weight left for unseen successors
    float parts_left
    float totals[3]
    Candidate pool[POOL_SIZE]
    int order[CANDIDATES]


cdef Candidate *get_candidate(Tables *t, Scratch *scratch, uint32_t url, bint is_made) noexcept nogil:
    """Return a URL's candidate, adding it if `is_made`. Returns NULL if evicted, absent or full."""
    cdef UrlEntry *entry = entry_of(t, url)
    cdef Candidate *made
    if entry is NULL:
        return NULL
    if entry.prediction_number == scratch.number:
        return &scratch.pool[entry.pool_index]
    if not is_made or scratch.count == POOL_SIZE:
        return NULL
    made = &scratch.pool[scratch.count]
    memset(made, 0, sizeof(Candidate))
    made.url = url
    entry.prediction_number = scratch.number
    entry.pool_index = scratch.count
    scratch.count += 1
    return made


cdef void blend_order(Tables *t, Scratch *scratch, int order, Successor *items, int capacity, float total) noexcept nogil:
    """Blend one context order into the longer ones before it (PPM, escape method C).

    Source: Moffat, "Implementing the PPM data compression scheme", IEEE Trans. Comm. 38 (1990).
    """
    cdef int at, kinds = 0
    cdef Candidate *found
    while kinds < capacity and items[kinds].url != 0:
        kinds += 1
    scratch.totals[order] = total
    if kinds == 0:
        return
    for at in range(kinds):
        found = get_candidate(t, scratch, items[at].url, True)
        if found is not NULL:
            found.orders[order] = items[at].weight / total
            found.ppm += scratch.rest * items[at].weight / (total + kinds)
    scratch.rest *= kinds / (total + kinds)


cdef void propose_sequences(Tables *t, Scratch *scratch, Client *client) noexcept nogil:
    cdef uint32_t *past = client.history
    cdef Context *context
    cdef SuccessorTable *table = successors_of(t, past[0])
    cdef Candidate *found
    if client.count >= 3:
        context = context_of(t, triple_key(past[2], past[1], past[0]), False)
        if context is not NULL:
            blend_order(t, scratch, 2, context.items, CONTEXT_SUCCESSORS, context.total)
    if client.count >= 2:
        context = context_of(t, pair_key(past[1], past[0]), False)
        if context is not NULL:
            blend_order(t, scratch, 1, context.items, CONTEXT_SUCCESSORS, context.total)
    if entry_of(t, past[0]) is NULL:
        return
    blend_order(t, scratch, 0, table.next.items, SUCCESSORS, table.next.total)
    found = get_candidate(t, scratch, entry_of(t, past[0]).latest_successor, True)
    if found is not NULL:
        found.is_latest = 1


cdef void propose_subresources(Tables *t, Scratch *scratch, Client *client) noexcept nogil:
    """Add the current page's subresources, and estimate how many the client still needs."""
    cdef SuccessorTable *table = successors_of(t, client.page)
    cdef Successor *item
    cdef Candidate *found
    cdef int at
    if entry_of(t, client.page) is NULL:
        return
    for at in range(SUCCESSORS):
        item = &table.parts.items[at]
        if item.url == 0:
            return
        found = get_candidate(t, scratch, item.url, True)
        if found is NULL:
            continue
        found.part = item.weight / table.parts.total
        found.hazard = item.weight / (table.opportunities[at] + 1)
        if not is_page(t, item.url) and last_had(t, client.key, item.url) == 0:
            scratch.parts_left += min(found.hazard, 1)


cdef void propose_near(Tables *t, Scratch *scratch, Client *client) noexcept nogil:
    cdef int distance, at
    cdef SuccessorTable *table
    cdef Candidate *found
    cdef float weight
    for distance in range(1, min(<int>client.count, HISTORY) + 1):
        if entry_of(t, client.history[distance - 1]) is NULL:
            continue
        table = successors_of(t, client.history[distance - 1])
        weight = 1 / ((table.near.total + 2) * distance)
        for at in range(SUCCESSORS):
            if table.near.items[at].url == 0:
                break
            found = get_candidate(t, scratch, table.near.items[at].url, distance <= REACH_OF_NEW)
            if found is not NULL:
                found.near += table.near.items[at].weight * weight


cdef void propose_templates(Tables *t, Scratch *scratch, Client *client) noexcept nogil:
    """Add each likely template's newest URL in this directory, and at half weight its newest
    overall.
    """
    cdef int distance, at, position
    cdef UrlEntry *entry = entry_of(t, client.history[0])
    cdef uint32_t directory = entry.directory if entry is not NULL else 0
    cdef Successors *near
    cdef TemplateUrl *newest
    cdef Candidate *found
    cdef float weight
    for distance in range(1, min(<int>client.count, TEMPLATE_REACH) + 1):
        entry = entry_of(t, client.history[distance - 1])
        if entry is NULL:
            continue
        near = &t.templates[entry.template].near
        for at in range(SUCCESSORS):
            if near.items[at].url == 0:
                break
            weight = near.items[at].weight / ((near.total + 2) * distance)
            newest = t.templates[near.items[at].url].newest
            for position in range(TEMPLATE_URLS):
                if newest[position].url == 0:
                    break
                if newest[position].directory == directory:
                    found = get_candidate(t, scratch, newest[position].url, distance <= TEMPLATE_REACH_OF_NEW)
                    if found is not NULL:
                        found.template += weight
                    break
            found = get_candidate(t, scratch, newest[0].url, distance <= TEMPLATE_REACH_OF_NEW)
            if found is not NULL:
                found.template += weight / 2


cdef void propose_own(Tables *t, Scratch *scratch, Client *client) noexcept nogil:
    """Add this client's own past successors. Proxies and pollers have individual patterns."""
    cdef Mark *own = find_mark(t, client.key, client.history[0])
    cdef Mark *own_pair = find_mark(t, sequence_key(client), client.history[0])
    cdef Candidate *found
    cdef int at
    for at in range(CLIENT_SUCCESSORS):
        found = NULL if own is NULL else get_candidate(t, scratch, own.next_urls[at], True)
        if found is not NULL:
            found.own = <float> 1.0 / (at + 1)
        found = NULL if own_pair is NULL else get_candidate(t, scratch, own_pair.next_urls[at], True)
        if found is not NULL:
            found.own_pair = <float> 1.0 / (at + 1)


cdef void propose_neighbors(Tables *t, Scratch *scratch, Client *client, bint is_by_path) noexcept nogil:
    """Add the next unrequested URLs in sort order, for clients that walk through a list."""
    cdef UrlEntry *entry = entry_of(t, client.history[0])
    cdef Candidate *found
    cdef uint32_t next
    cdef int steps, rank = 0
    if entry is NULL:
        return
    for steps in range(NEIGHBOR_STEPS):
        next = entry.by_path if is_by_path else entry.by_name
        if next == 0 or rank == NEIGHBORS:
            return
        entry = &t.entries[next]
        if last_had(t, client.key, entry.stamp):
            continue
        rank += 1
        found = get_candidate(t, scratch, entry.stamp, True)
        if found is NULL:
            continue
        if is_by_path:
            found.by_path = <float> 1.0 / rank
        else:
            found.by_name = <float> 1.0 / rank


cdef inline float prior(Tables *t, UrlEntry *entry) noexcept nogil:
    return <float> ((entry.visits + 0.3) / (t.visits_total + 0.3 * 1000))


cdef inline float recent_share(Tables *t, UrlEntry *entry) noexcept nogil:
    return <float> ((entry.recent + 0.1 * t.unit) / (t.recent_total + 10 * t.unit))


cdef void rank_candidates(Tables *t, Scratch *scratch, Client *client) noexcept nogil:
    """Rank candidates heuristically, discounting those the client has and is unlikely to repeat."""
    cdef Candidate *one
    cdef UrlEntry *entry
    cdef float score
    cdef int at, position, kept = 0
    cdef float scores[CANDIDATES]
    for at in range(scratch.count):
        one = &scratch.pool[at]
        entry = entry_of(t, one.url)
        one.ppm += scratch.rest * prior(t, entry)
        one.rule = one.ppm + <float> 0.3 * one.near + <float> 0.2 * one.template
        score = one.rule + <float> 0.3 * (one.part + recent_share(t, entry)) + <float> 0.05 * (one.by_name + one.by_path)
        score += <float> 0.3 * max(one.own, one.own_pair)
        if kept == CANDIDATES and score <= scores[kept - 1]:
            continue  # skip the costly mark lookups, which can only lower the score
        one.had = last_had(t, client.key, one.url)
        one.had_kind = last_had(t, kind_key(client.key), entry.template)
        if one.had:
            one.rule *= min(1, 2 * return_rate(entry))
            score *= <float> 0.4
        elif one.had_kind >= client.began and one.had_kind:
            one.rule *= min(1, 4 * another_rate(&t.templates[entry.template]))
            score *= <float> 0.7
        if kept == CANDIDATES and score <= scores[kept - 1]:
            continue
        position = kept if kept < CANDIDATES else kept - 1
        while position > 0 and scores[position - 1] < score:
            scores[position] = scores[position - 1]
            scratch.order[position] = scratch.order[position - 1]
            position -= 1
        scores[position] = score
        scratch.order[position] = at
        kept = min(kept + 1, CANDIDATES)


cdef inline float return_rate(UrlEntry *entry) noexcept nogil:
    return (entry.returns + <float> 0.1) / (entry.visits + 2)


cdef inline float another_rate(Template *template) noexcept nogil:
    return (template.others + <float> 0.5) / (template.visits + 1)


cdef int generate_candidates(Tables *t, Scratch *scratch, Client *client) noexcept nogil:
    """Generate candidates and return their number. `scratch.order` lists the best first."""
    cdef int at
    scratch.number += 1
    scratch.count = 0
    scratch.rest = 1
    scratch.parts_left = 0
    memset(scratch.totals, 0, sizeof(scratch.totals))
    propose_sequences(t, scratch, client)
    propose_subresources(t, scratch, client)
    propose_near(t, scratch, client)
    propose_templates(t, scratch, client)
    propose_own(t, scratch, client)
    propose_neighbors(t, scratch, client, False)
    propose_neighbors(t, scratch, client, True)
    for at in range(POPULAR):
        get_candidate(t, scratch, t.popular[at], True)
    rank_candidates(t, scratch, client)
    return min(scratch.count, CANDIDATES)


cdef inline float log_share(float share) noexcept nogil:
    """Return a smoothed logarithm. Most shares are 0, and `logf` dominates the cost."""
    return LOG_SMOOTHING if share == 0 else logf(share + SMOOTHING)


cdef void fill_candidate(Tables *t, Scratch *scratch, Client *client, Candidate *one, float *to) noexcept nogil:
    """Compute the features that differ between candidates."""
    cdef UrlEntry *entry = entry_of(t, one.url)
    cdef UrlEntry *here = entry_of(t, client.history[0])
    cdef int at
    to[0] = logf(one.rule + <float> 1e-5)
    to[1] = logf(one.ppm + <float> 1e-5)
    for at in range(3):
        to[2 + at] = log_share(one.orders[at])
    to[5] = log_share(one.near)
    to[6] = log_share(one.part)
    to[7] = log_share(one.hazard)
    to[8] = log_share(one.template)
    to[9] = one.by_name
    to[10] = one.is_latest
    to[11] = logf(prior(t, entry))
    to[12] = logf(recent_share(t, entry))
    to[13] = one.had >= client.began and one.had > 0
    to[14] = 0 < one.had < client.began
    to[15] = here is not NULL and entry.directory == here.directory
    to[16] = not entry.is_page
    to[17] = one.url == client.history[0]
    to[18] = <float> 0.3 * logf(<float> (1 + t.number - entry.last))
    to[19] = 1 / (1 + logf(<float> (1 + t.number - one.had))) if one.had else 0
    to[20] = logf(return_rate(entry))
    to[21] = -scratch.parts_left if entry.is_page else scratch.parts_left
    to[22] = 0 if one.had else one.hazard
    to[23] = one.by_path
    to[24] = one.own
    to[25] = one.had_kind >= client.began and one.had_kind > 0 and not one.had
    to[26] = 1 / (1 + logf(<float> (1 + t.number - one.had_kind))) if one.had_kind else 0
    to[27] = logf(another_rate(&t.templates[entry.template]))
    to[28] = logf(<float> ((t.templates[entry.template].visits + 0.3) / (t.visits_total + 300)))
    to[29] = t.templates[entry.template].newest[0].url == one.url
    to[30] = one.own_pair


cdef void fill_context(Tables *t, Scratch *scratch, Client *client, float *to) noexcept nogil:
    """Compute the features that describe the client's state."""
    cdef int at
    to[IN_CONTEXT] = logf(<float> 1 + client.gap_s)
    to[IN_CONTEXT + 1] = not is_page(t, client.history[0])
    to[IN_CONTEXT + 2] = logf(<float> 1 + client.since_page)
    to[IN_CONTEXT + 3] = scratch.parts_left
    for at in range(3):
        to[IN_CONTEXT + 4 + at] = logf(<float> 1 + scratch.totals[at])
    to[IN_CONTEXT + 7] = logf(<float> 1 + client.count)
    to[IN_CONTEXT + 8] = logf(scratch.rest + SMOOTHING)


# -- Expert scoring: each prediction is evaluated when its client sends the next request.

cdef enum:
    EXPERT_COUNT = 8
    EXPERT_RULE = 5
    EXPERT_NETWORK = 6
    EXPERT_MIXTURE = 7

cdef double MERIT_MEMORY = 1.0 / 500


cdef struct Record:
    uint64_t first
    uint64_t five
    uint64_t ten
    double reciprocal  # sum of 1 / rank, for ranks up to 10
    double merit  # moving average of the reciprocal rank


cdef inline int column_of(int expert) noexcept nogil:
    """Return the index of the feature by which an expert ranks."""
    if expert == 0:
        return IN_ORDER_1
    if expert == 1:
        return IN_PPM
    if expert == 2:
        return IN_NEAR
    if expert == 3:
        return IN_TEMPLATE
    if expert == 4:
        return IN_RECENT
    return IN_RULE


cdef int rank_by(const Sample *one, int expert) noexcept nogil:
    """Count the candidates that an expert ranks above the correct one. Popularity breaks ties."""
    cdef int column = column_of(expert)
    cdef int right = one.next_row
    cdef int row, before = 0
    cdef float gap
    for row in range(one.count):
        if expert == EXPERT_NETWORK:
            gap = one.next_scores[row] - one.next_scores[right]
        else:
            gap = one.inputs[row][column] - one.inputs[right][column]
        if gap == 0:
            gap = one.inputs[row][IN_RECENT] - one.inputs[right][IN_RECENT]
        before += gap > 0
    return before


cdef void record_rank(Record *record, int rank) noexcept nogil:
    """Record a zero-based rank. CANDIDATES means that the URL was not a candidate."""
    cdef double reciprocal = 1.0 / (rank + 1) if rank < 10 else 0
    record.first += rank < 1
    record.five += rank < 5
    record.ten += rank < 10
    record.reciprocal += reciprocal
    record.merit += MERIT_MEMORY * (reciprocal - record.merit)


cdef void score_experts(Record *records, const Sample *one) noexcept nogil:
    """Score all experts. The mixture follows the heuristic or the network, whichever leads."""
    cdef int expert, rank, mixed = CANDIDATES
    cdef int leader = EXPERT_RULE
    if records[EXPERT_NETWORK].merit > records[EXPERT_RULE].merit:
        leader = EXPERT_NETWORK
    for expert in range(EXPERT_MIXTURE):
        rank = rank_by(one, expert) if one.next_row < one.count else CANDIDATES
        if expert == leader:
            mixed = rank
        record_rank(&records[expert], rank)
    record_rank(&records[EXPERT_MIXTURE], mixed)


cdef int main_expert(const float *inputs) noexcept nogil:
    """Return the count-based expert that supports a candidate most strongly."""
    cdef int expert, best = 4
    cdef float highest = <float> log(SMOOTHING) + <float> 0.5
    for expert in range(4):
        if inputs[column_of(expert)] > highest:
            highest = inputs[column_of(expert)]
            best = expert
    return best


cdef void fill_sample(Tables *t, Scratch *scratch, Client *session, Sample *one, uint32_t horizon_number) noexcept nogil:
    """Compute the features of all rows, the last of which is "none of them"."""
    cdef float context[INPUTS]
    cdef float *none = one.inputs[one.count]
    cdef Candidate *found
    cdef int row, at
    fill_context(t, scratch, session, context)
    one.absent = 0
    for row in range(one.count):
        found = &scratch.pool[scratch.order[row]]
        one.urls[row] = found.url
        fill_candidate(t, scratch, session, found, one.inputs[row])
        if entry_of(t, found.url).last <= horizon_number:
            one.absent |= <uint64_t> 1 << row
        for at in range(IN_CONTEXT, INPUTS):
            one.inputs[row][at] = context[at]
    for at in range(INPUTS):
        none[at] = context[at] if at >= IN_CONTEXT else 0
    none[IN_RULE] = none[IN_PPM] = <float> log(scratch.rest + 1e-5)
    for at in range(IN_ORDER_1, IN_TEMPLATE + 1):
        none[at] = <float> log(SMOOTHING)
    none[IN_RECENT] = none[IN_RECENT - 1] = -12


cdef void score_next(Trainer *s, Sample *one) noexcept nogil:
    cdef Pass kept, best
    cdef int row
    for row in range(one.count + 1):
        one.next_scores[row] = one.inputs[row][IN_RULE]
    if s.next.steps == 0 or one.count == 0:
        return
    for row in range(one.count):
        one.next_scores[row] += run_network(&s.next.average, one.inputs[row], &best if row == 0 else &kept)
    one.next_scores[one.count] = score_none(&s.next.average, &best)
