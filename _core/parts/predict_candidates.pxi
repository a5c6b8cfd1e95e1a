# Candidates: what may come next for a client, gathered from every count that names something.
#
# Owns: the drafts, the hand rule that ranks them, and the inputs of the networks. Never: learns.

cdef enum:
    CANDIDATES = 40
    ROWS = 41  # and "none of them"
    INPUTS = 40
    DRAFTS = 448
    REACH_OF_NEW = 4  # requests back from which a skip-gram may propose; older ones only add weight
    TEMPLATE_REACH_OF_NEW = 3
    NEIGHBOURS = 5
    NEIGHBOUR_STEPS = 16

    IN_RULE = 0
    IN_PPM = 1
    IN_ORDER_1 = 2
    IN_NEAR = 5
    IN_TEMPLATE = 8
    IN_RECENT = 12
    IN_CONTEXT = 31  # from here on the same for all candidates

cdef float NOTHING = 0.003
"""Added to a share before its logarithm: about what one count in 300 is worth."""
cdef float LOG_NOTHING = logf(NOTHING)


cdef struct Draft:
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
    float own  # 1: what this client went on to from here the last time, 1/2: the time before
    float own_pair  # the same for the last two URLs
    uint32_t had_kind
    float is_latest
    float rule


cdef struct Desk:  # where one prediction is made
    uint32_t number
    int count
    float rest  # weight that the sequences leave to what never followed
    float parts_left
    float totals[3]
    Draft drafts[DRAFTS]
    int order[CANDIDATES]


cdef Draft *draft(Tables *t, Desk *desk, uint32_t url, bint is_made) noexcept nogil:
    """NULL: the URL has left, or the desk is full, or it is not there and not to be made."""
    cdef Card *card = card_of(t, url)
    cdef Draft *made
    if card is NULL:
        return NULL
    if card.drafted == desk.number:
        return &desk.drafts[card.draft]
    if not is_made or desk.count == DRAFTS:
        return NULL
    made = &desk.drafts[desk.count]
    memset(made, 0, sizeof(Draft))
    made.url = url
    card.drafted = desk.number
    card.draft = desk.count
    desk.count += 1
    return made


cdef void draft_order(Tables *t, Desk *desk, int order, Follower *items, int room, float total) noexcept nogil:
    """Blends one order into the longer ones before it (PPM, escape method C).

    Source: Moffat, "Implementing the PPM data compression scheme", IEEE Trans. Comm. 38 (1990).
    """
    cdef int at, kinds = 0
    cdef Draft *found
    while kinds < room and items[kinds].url != 0:
        kinds += 1
    desk.totals[order] = total
    if kinds == 0:
        return
    for at in range(kinds):
        found = draft(t, desk, items[at].url, True)
        if found is not NULL:
            found.orders[order] = items[at].weight / total
            found.ppm += desk.rest * items[at].weight / (total + kinds)
    desk.rest *= kinds / (total + kinds)


cdef void draft_sequences(Tables *t, Desk *desk, Client *client) noexcept nogil:
    cdef uint32_t *past = client.history
    cdef Context *context
    cdef Trail *trail = trail_of(t, past[0])
    cdef Draft *found
    if client.count >= 3:
        context = context_of(t, triple_key(past[2], past[1], past[0]), False)
        if context is not NULL:
            draft_order(t, desk, 2, context.items, DEEP_FOLLOWERS, context.total)
    if client.count >= 2:
        context = context_of(t, pair_key(past[1], past[0]), False)
        if context is not NULL:
            draft_order(t, desk, 1, context.items, DEEP_FOLLOWERS, context.total)
    if card_of(t, past[0]) is NULL:
        return
    draft_order(t, desk, 0, trail.next.items, FOLLOWERS, trail.next.total)
    found = draft(t, desk, card_of(t, past[0]).latest_follower, True)
    if found is not NULL:
        found.is_latest = 1


cdef void draft_parts(Tables *t, Desk *desk, Client *client) noexcept nogil:
    """What belongs to the page in view, and how much of it the client still lacks."""
    cdef Trail *trail = trail_of(t, client.page)
    cdef Follower *item
    cdef Draft *found
    cdef int at
    if card_of(t, client.page) is NULL:
        return
    for at in range(FOLLOWERS):
        item = &trail.parts.items[at]
        if item.url == 0:
            return
        found = draft(t, desk, item.url, True)
        if found is NULL:
            continue
        found.part = item.weight / trail.parts.total
        found.hazard = item.weight / (trail.chances[at] + 1)
        if not is_page(t, item.url) and last_had(t, client.key, item.url) == 0:
            desk.parts_left += min(found.hazard, 1)


cdef void draft_near(Tables *t, Desk *desk, Client *client) noexcept nogil:
    cdef int distance, at
    cdef Trail *trail
    cdef Draft *found
    cdef float weight
    for distance in range(1, min(<int>client.count, HISTORY) + 1):
        if card_of(t, client.history[distance - 1]) is NULL:
            continue
        trail = trail_of(t, client.history[distance - 1])
        weight = 1 / ((trail.near.total + 2) * distance)
        for at in range(FOLLOWERS):
            if trail.near.items[at].url == 0:
                break
            found = draft(t, desk, trail.near.items[at].url, distance <= REACH_OF_NEW)
            if found is not NULL:
                found.near += trail.near.items[at].weight * weight


cdef void draft_templates(Tables *t, Desk *desk, Client *client) noexcept nogil:
    """A template stands for its newest URL in the directory at hand, and half for its newest one."""
    cdef int distance, at, place
    cdef Card *card = card_of(t, client.history[0])
    cdef uint32_t directory = card.directory if card is not NULL else 0
    cdef Followers *near
    cdef Namesake *newest
    cdef Draft *found
    cdef float weight
    for distance in range(1, min(<int>client.count, TEMPLATE_REACH) + 1):
        card = card_of(t, client.history[distance - 1])
        if card is NULL:
            continue
        near = &t.templates[card.template].near
        for at in range(FOLLOWERS):
            if near.items[at].url == 0:
                break
            weight = near.items[at].weight / ((near.total + 2) * distance)
            newest = t.templates[near.items[at].url].newest
            for place in range(NAMESAKES):
                if newest[place].url == 0:
                    break
                if newest[place].directory == directory:
                    found = draft(t, desk, newest[place].url, distance <= TEMPLATE_REACH_OF_NEW)
                    if found is not NULL:
                        found.template += weight
                    break
            found = draft(t, desk, newest[0].url, distance <= TEMPLATE_REACH_OF_NEW)
            if found is not NULL:
                found.template += weight / 2


cdef void draft_own(Tables *t, Desk *desk, Client *client) noexcept nogil:
    """What this client itself went on to before: proxies and pollers have habits of their own."""
    cdef Mark *own = find_mark(t, client.key, client.history[0])
    cdef Mark *own_pair = find_mark(t, way_key(client), client.history[0])
    cdef Draft *found
    cdef int at
    for at in range(OWN_FOLLOWERS):
        found = NULL if own is NULL else draft(t, desk, own.followers[at], True)
        if found is not NULL:
            found.own = <float> 1.0 / (at + 1)
        found = NULL if own_pair is NULL else draft(t, desk, own_pair.followers[at], True)
        if found is not NULL:
            found.own_pair = <float> 1.0 / (at + 1)


cdef void draft_neighbours(Tables *t, Desk *desk, Client *client, bint is_by_path) noexcept nogil:
    """The next ones by name that the client lacks, for those who work through a list."""
    cdef Card *card = card_of(t, client.history[0])
    cdef Draft *found
    cdef uint32_t next
    cdef int steps, places = 0
    if card is NULL:
        return
    for steps in range(NEIGHBOUR_STEPS):
        next = card.by_path if is_by_path else card.by_name
        if next == 0 or places == NEIGHBOURS:
            return
        card = &t.cards[next]
        if last_had(t, client.key, card.stamp):
            continue
        places += 1
        found = draft(t, desk, card.stamp, True)
        if found is NULL:
            continue
        if is_by_path:
            found.by_path = <float> 1.0 / places
        else:
            found.by_name = <float> 1.0 / places


cdef inline float prior(Tables *t, Card *card) noexcept nogil:
    return <float> ((card.visits + 0.3) / (t.visits_total + 0.3 * 1000))


cdef inline float recent_share(Tables *t, Card *card) noexcept nogil:
    return <float> ((card.recent + 0.1 * t.unit) / (t.recent_total + 10 * t.unit))


cdef void rank_drafts(Tables *t, Desk *desk, Client *client) noexcept nogil:
    """The hand rule: what follows, near or by template, unless the client has it and few return."""
    cdef Draft *one
    cdef Card *card
    cdef float worth
    cdef int at, place, kept = 0
    cdef float worths[CANDIDATES]
    for at in range(desk.count):
        one = &desk.drafts[at]
        card = card_of(t, one.url)
        one.ppm += desk.rest * prior(t, card)
        one.rule = one.ppm + <float> 0.3 * one.near + <float> 0.2 * one.template
        worth = one.rule + <float> 0.3 * (one.part + recent_share(t, card)) + <float> 0.05 * (one.by_name + one.by_path)
        worth += <float> 0.3 * max(one.own, one.own_pair)
        if kept == CANDIDATES and worth <= worths[kept - 1]:
            continue  # before the marks are read, which costs most: they could only lower it
        one.had = last_had(t, client.key, one.url)
        one.had_kind = last_had(t, kind_key(client.key), card.template)
        if one.had:
            one.rule *= min(1, 2 * return_rate(card))
            worth *= <float> 0.4
        elif one.had_kind >= client.began and one.had_kind:
            one.rule *= min(1, 4 * another_rate(&t.templates[card.template]))
            worth *= <float> 0.7
        if kept == CANDIDATES and worth <= worths[kept - 1]:
            continue
        place = kept if kept < CANDIDATES else kept - 1
        while place > 0 and worths[place - 1] < worth:
            worths[place] = worths[place - 1]
            desk.order[place] = desk.order[place - 1]
            place -= 1
        worths[place] = worth
        desk.order[place] = at
        kept = min(kept + 1, CANDIDATES)


cdef inline float return_rate(Card *card) noexcept nogil:
    return (card.returns + <float> 0.1) / (card.visits + 2)


cdef inline float another_rate(Template *template) noexcept nogil:
    return (template.others + <float> 0.5) / (template.visits + 1)


cdef int make_drafts(Tables *t, Desk *desk, Client *client) noexcept nogil:
    """Gives how many candidates there are, at most CANDIDATES; `desk.order` has the best first."""
    cdef int at
    desk.number += 1
    desk.count = 0
    desk.rest = 1
    desk.parts_left = 0
    memset(desk.totals, 0, sizeof(desk.totals))
    draft_sequences(t, desk, client)
    draft_parts(t, desk, client)
    draft_near(t, desk, client)
    draft_templates(t, desk, client)
    draft_own(t, desk, client)
    draft_neighbours(t, desk, client, False)
    draft_neighbours(t, desk, client, True)
    for at in range(POPULAR):
        draft(t, desk, t.popular[at], True)
    rank_drafts(t, desk, client)
    return min(desk.count, CANDIDATES)


cdef inline float log_share(float share) noexcept nogil:
    """Most shares are 0, and a logarithm costs more than all else that is asked here."""
    return LOG_NOTHING if share == 0 else logf(share + NOTHING)


cdef void fill_candidate(Tables *t, Desk *desk, Client *client, Draft *one, float *to) noexcept nogil:
    """The inputs that differ between candidates."""
    cdef Card *card = card_of(t, one.url)
    cdef Card *here = card_of(t, client.history[0])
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
    to[11] = logf(prior(t, card))
    to[12] = logf(recent_share(t, card))
    to[13] = one.had >= client.began and one.had > 0
    to[14] = 0 < one.had < client.began
    to[15] = here is not NULL and card.directory == here.directory
    to[16] = not card.is_page
    to[17] = one.url == client.history[0]
    to[18] = <float> 0.3 * logf(<float> (1 + t.number - card.last))
    to[19] = 1 / (1 + logf(<float> (1 + t.number - one.had))) if one.had else 0
    to[20] = logf(return_rate(card))
    to[21] = -desk.parts_left if card.is_page else desk.parts_left
    to[22] = 0 if one.had else one.hazard
    to[23] = one.by_path
    to[24] = one.own
    to[25] = one.had_kind >= client.began and one.had_kind > 0 and not one.had
    to[26] = 1 / (1 + logf(<float> (1 + t.number - one.had_kind))) if one.had_kind else 0
    to[27] = logf(another_rate(&t.templates[card.template]))
    to[28] = logf(<float> ((t.templates[card.template].visits + 0.3) / (t.visits_total + 300)))
    to[29] = t.templates[card.template].newest[0].url == one.url
    to[30] = one.own_pair


cdef void fill_context(Tables *t, Desk *desk, Client *client, float *to) noexcept nogil:
    """The inputs that say where the client is."""
    cdef int at
    to[IN_CONTEXT] = logf(<float> 1 + client.gap_s)
    to[IN_CONTEXT + 1] = not is_page(t, client.history[0])
    to[IN_CONTEXT + 2] = logf(<float> 1 + client.since_page)
    to[IN_CONTEXT + 3] = desk.parts_left
    for at in range(3):
        to[IN_CONTEXT + 4 + at] = logf(<float> 1 + desk.totals[at])
    to[IN_CONTEXT + 7] = logf(<float> 1 + client.count)
    to[IN_CONTEXT + 8] = logf(desk.rest + NOTHING)


# -- Which count foresaw best what came: every prediction is judged when its client goes on.
#
# Owns: the order that each expert gives to the candidates, and its record. Never: learns.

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
    double reciprocal  # sum of 1 / rank, where that is at most 10
    double merit  # the same lately, a request


cdef inline int column_of(int expert) noexcept nogil:
    """The input by which an expert ranks."""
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
    """How many candidates an expert puts before the right one; equal ones go by popularity."""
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


cdef void note_rank(Record *record, int rank) noexcept nogil:
    """`rank` counts from 0; CANDIDATES: not among the candidates."""
    cdef double reciprocal = 1.0 / (rank + 1) if rank < 10 else 0
    record.first += rank < 1
    record.five += rank < 5
    record.ten += rank < 10
    record.reciprocal += reciprocal
    record.merit += MERIT_MEMORY * (reciprocal - record.merit)


cdef void judge_experts(Record *records, const Sample *one) noexcept nogil:
    """The mixture follows whoever of rule and network ranked better lately."""
    cdef int expert, rank, mixed = CANDIDATES
    cdef int leader = EXPERT_RULE
    if records[EXPERT_NETWORK].merit > records[EXPERT_RULE].merit:
        leader = EXPERT_NETWORK
    for expert in range(EXPERT_MIXTURE):
        rank = rank_by(one, expert) if one.next_row < one.count else CANDIDATES
        if expert == leader:
            mixed = rank
        note_rank(&records[expert], rank)
    note_rank(&records[EXPERT_MIXTURE], mixed)


cdef int main_expert(const float *inputs) noexcept nogil:
    """Which count speaks most for a candidate."""
    cdef int expert, best = 4
    cdef float highest = <float> log(NOTHING) + <float> 0.5
    for expert in range(4):
        if inputs[column_of(expert)] > highest:
            highest = inputs[column_of(expert)]
            best = expert
    return best


cdef void fill_sample(Tables *t, Desk *desk, Client *who, Sample *one, uint32_t horizon_number) noexcept nogil:
    """Inputs of all rows, the last one for "none of them"."""
    cdef float context[INPUTS]
    cdef float *none = one.inputs[one.count]
    cdef Draft *found
    cdef int row, at
    fill_context(t, desk, who, context)
    one.absent = 0
    for row in range(one.count):
        found = &desk.drafts[desk.order[row]]
        one.urls[row] = found.url
        fill_candidate(t, desk, who, found, one.inputs[row])
        if card_of(t, found.url).last <= horizon_number:
            one.absent |= <uint64_t> 1 << row
        for at in range(IN_CONTEXT, INPUTS):
            one.inputs[row][at] = context[at]
    for at in range(INPUTS):
        none[at] = context[at] if at >= IN_CONTEXT else 0
    none[IN_RULE] = none[IN_PPM] = <float> log(desk.rest + 1e-5)
    for at in range(IN_ORDER_1, IN_TEMPLATE + 1):
        none[at] = <float> log(NOTHING)
    none[IN_RECENT] = none[IN_RECENT - 1] = -12


cdef void score_next(School *s, Sample *one) noexcept nogil:
    cdef Pass kept, best
    cdef int row
    for row in range(one.count + 1):
        one.next_scores[row] = one.inputs[row][IN_RULE]
    if s.next.steps == 0 or one.count == 0:
        return
    for row in range(one.count):
        one.next_scores[row] += run_network(&s.next.average, one.inputs[row], &best if row == 0 else &kept)
    one.next_scores[one.count] = score_none(&s.next.average, &best)
