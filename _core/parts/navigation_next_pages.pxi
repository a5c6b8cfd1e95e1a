# -- Candidates for the next page, their scores under the hand rule, and the inputs of GPT-2.
#
# No input names a URL, so one model serves all sites. A prediction depends only on the history
# that the caller passes, on links, and on counts that at least two clients have confirmed.
#
# navigation_model_inputs.pxi lists the inputs.

cdef enum:
    HISTORY = 8
    CONSIDERED_MAX = 512
    NEIGHBORS_AFTER = 6
    NEIGHBORS_BEFORE = 4

# A page's ranking is reused for this long, until the page's views have grown by a quarter.
cdef double REUSE_S = 30
cdef float REUSE_VIEWS_MIN = 8, REUSE_GROWTH = 1.25

CANDIDATES_MAX, HISTORY_MAX = CANDIDATES, HISTORY

cdef float[10] RULE_WEIGHTS = [1.0, 0.5, 0.15, 0.05, 0.6, 0.2, 0.2, 0.15, 0.05, 0.3]

ctypedef struct Considered:
    uint32_t id
    int link  # index among the page's links, or -1
    float shares[<int>SOURCE_COUNT]
    float proximity  # 1/n for the n-th URL after the page in alphabetical order, -1/n before it
    float recency  # 1/n if the session viewed it n pages ago
    float score


@cython.final
@cython.no_gc
cdef class NextPages:
    cdef readonly list urls
    cdef readonly bint has_inputs
    cdef bint has_model_output, may_model_decide
    cdef float rule[CANDIDATES]
    cdef float model[CANDIDATES]
    cdef ViewFeatures tokens[HISTORY]
    cdef CandidateFeatures features[CANDIDATES]
    cdef Session session
    cdef uint32_t view_count
    cdef Url start  # the page whose ranking this becomes

    @property
    def is_from_model(self):
        return self.uses_model()

    def rank(self, float probability_min=0, *, bint by_rule=False):
        cdef const float *scores = self.get_probabilities()
        if by_rule:
            scores = self.rule
        ranked = [(self.urls[i], scores[i]) for i in range(len(self.urls))
                  if scores[i] >= probability_min]
        ranked.sort(key=get_second, reverse=True)
        return ranked

    cdef inline bint uses_model(self) noexcept:
        return self.has_model_output and self.may_model_decide

    cdef inline const float *get_probabilities(self) noexcept:
        """Return the probabilities of the predictor that decides."""
        return &self.model[0] if self.uses_model() else &self.rule[0]

    cdef SentPages select_sent(self, const float *scores) noexcept:
        """Return the first `SENT_PAGES_MAX` pages of `rank(SENT_PROBABILITY_MIN)`."""
        cdef SentPages sent
        cdef int i, best
        cdef uint32_t taken = 0
        memset(&sent, 0, sizeof(sent))
        while sent.count < SENT_MAX:
            best = -1
            for i in range(len(self.urls)):
                if not taken >> i & 1 and (best < 0 or scores[i] > scores[best]):
                    best = i
            if best < 0 or scores[best] < <float>SENT_PRICE:
                break
            taken |= 1 << best
            sent.ids[sent.count] = (<Url>self.urls[best]).id
            sent.count += 1
            sent.top_probability = max(sent.top_probability, scores[best])
        return sent


cdef object get_second = itemgetter(1)


def pack_inputs(list predictions not None):
    cdef NextPages each
    cdef Py_ssize_t i, count = len(predictions)
    tokens = PyBytes_FromStringAndSize(NULL, count * HISTORY * sizeof(ViewFeatures))
    features = PyBytes_FromStringAndSize(NULL, count * CANDIDATES * sizeof(CandidateFeatures))
    for i in range(count):
        each = <NextPages?>predictions[i]
        memcpy(PyBytes_AS_STRING(tokens) + i * sizeof(each.tokens), each.tokens,
               sizeof(each.tokens))
        memcpy(PyBytes_AS_STRING(features) + i * sizeof(each.features), each.features,
               sizeof(each.features))
    return tokens, features


def set_probabilities(list predictions not None, bytes output not None):
    cdef const float *values = <const float *>PyBytes_AS_STRING(output)
    cdef Py_ssize_t i, count = len(predictions) * CANDIDATES
    cdef NextPages each
    if len(output) != count * <Py_ssize_t>sizeof(float):
        raise ValueError(f"got {len(output) // 4} probabilities, expected {count}")
    for i in range(count):
        if not 0 <= values[i] <= 1:
            raise ValueError(f"got the probability {values[i]}, expected 0 to 1")
    for i in range(len(predictions)):
        each = <NextPages?>predictions[i]
        memcpy(each.model, values + i * CANDIDATES, sizeof(each.model))
        each.has_model_output = True
        if each.start is not None:
            save_ranking(each, each.start.ranking)


cdef void save_ranking(NextPages pages, Ranking *ranking) noexcept:
    cdef int i
    ranking.count = len(pages.urls)
    for i in range(ranking.count):
        ranking.ids[i] = (<Url>pages.urls[i]).id
    memcpy(ranking.rule, pages.rule, sizeof(pages.rule))
    memcpy(ranking.probabilities, pages.model, sizeof(pages.model))


cdef NextPages recall_ranking(UrlTable urls, Url page, bint may_model_decide):
    """Return a page's last ranking without history, or None if it or one of its URLs is gone."""
    cdef const Ranking *ranking = page.ranking
    cdef int i
    if ranking == NULL or not ranking.count:
        return None
    cdef NextPages result = NextPages.__new__(NextPages)
    result.urls = [urls.get(ranking.ids[i]) for i in range(ranking.count)]
    memcpy(result.rule, ranking.rule, sizeof(result.rule))
    memcpy(result.model, ranking.probabilities, sizeof(result.model))
    result.has_model_output = True
    result.may_model_decide = may_model_decide
    return None if None in result.urls else result


cdef inline float compare_words(Url page, Url other) noexcept:
    """Estimate the Jaccard similarity of the words in two URLs."""
    cdef int common = (count_bits(page.words[0] & other.words[0])
                       + count_bits(page.words[1] & other.words[1]))
    cdef int total = (count_bits(page.words[0] | other.words[0])
                      + count_bits(page.words[1] | other.words[1]))
    return common / <float>max(1, total)


cdef void compare_text(Url page, Url other, TextFeatures *out) noexcept:
    """Write the similarities of two URLs on one host."""
    cdef const uint8_t *a = page.text()
    cdef const uint8_t *b = other.text()
    cdef int common = 0
    while a[common] and a[common] == b[common]:
        common += 1
    cdef bint is_inside = common >= page.directory_end, is_around = common >= other.directory_end
    cdef int longer = max(page.length(), other.length())
    out.common_prefix = (common - page.path_at) / <float>max(1, longer - page.path_at)
    out.common_words = compare_words(page, other)
    out.is_same_directory = is_inside and is_around
    out.is_in_subdirectory = is_inside and not is_around
    out.is_in_parent_directory = is_around and not is_inside
    out.is_same_pattern = page.pattern == other.pattern
    out.depth_difference = min(3, abs(page.depth - other.depth)) / 3.0


cdef void describe_click(Url page, list history, Py_ssize_t at, ClickFeatures *out) noexcept:
    """Write the features of the click from `history[at]` to `page`."""
    cdef Url previous = <Url>history[at]
    cdef int link = previous.find_link(page.key_hash)
    cdef bint is_return = False
    cdef Py_ssize_t i
    for i in range(at, len(history)):
        is_return |= history[i] is page
    page.update_popularity()
    out.next_share = 2 * sqrtf(get_share(&previous.relations[<int>NEXT], page.id))
    out.later_share = 2 * sqrtf(get_share(&previous.relations[<int>LATER], page.id))
    out.earlier_share = 2 * sqrtf(get_share(&previous.relations[<int>EARLIER], page.id))
    out.directory_share = 2 * sqrtf(get_share(&previous.directory.counts, page.id))
    out.site_share = 2 * sqrtf(page.recent_clicks / (page.site.clicks + 5))
    out.is_return = is_return
    out.is_back = get_id(history, at + 1) == page.id
    out.is_linked = link >= 0
    out.link_position = 1 - link / <float>previous.link_count if link >= 0 else 0
    out.is_alphabetically_later = compare_urls(previous, page) < 0
    compare_text(previous, page, &out.text)


cdef inline float to_log_odds(double p) noexcept:
    p = min(0.995, max(0.0005, p))
    return log(p / (1 - p))


cdef inline double estimate_click_rate(Site site) noexcept:
    return (site.clicks + 1) / (site.views + 2)


cdef inline double estimate_repeat_rate(Site site) noexcept:
    return (site.repeats + 1) / (site.clicks + 5)


cdef inline double estimate_staying(Url page) noexcept:
    """Estimate the probability that a view of the page is followed by a click."""
    return min(1, (page.continued + 4 * estimate_click_rate(page.site)) / (page.views + 4))


cdef float weigh_position(Url page, int link) noexcept:
    """Return how often a link's position is clicked, relative to the mean of 1."""
    cdef const float *clicks = page.site.position_clicks
    cdef int i, bucket = link * POSITION_BUCKETS // page.link_count
    cdef float total = 0
    for i in range(POSITION_BUCKETS):
        total += clicks[i]
    return (POSITION_BUCKETS * clicks[bucket] + 16 * (1.35 - 0.1 * bucket)) / (total + 16)


cdef void describe_view(list history, Py_ssize_t at, ViewFeatures *out) noexcept:
    """Write the token of `history[at]`: the view, the click to it, and the site's usual click."""
    cdef Url page = <Url>history[at]
    cdef Site site = page.site
    cdef Counts *successors = &page.relations[<int>NEXT]
    cdef int i, confirmed = 0
    for i in range(successors.length):
        confirmed += successors.entries[i].count * (successors.entries[i].count > 1)
    out.is_present = 1
    out.is_first_view = at + 1 == len(history)
    out.position = log1pf(len(history) - at) / 2
    out.page_views = log1pf(page.views) / 3
    out.page_click_rate = to_log_odds(estimate_staying(page)) / 2
    out.site_click_rate = to_log_odds(estimate_click_rate(site)) / 2
    out.site_repeat_rate = 2 * sqrtf(estimate_repeat_rate(site))
    out.confirmed_share = confirmed / (successors.total + 2.0)
    out.page_clicks = log1pf(successors.total) / 3
    out.has_links = page.link_count > 0
    out.link_count = log1pf(page.link_count) / 3
    out.site_clicks = log1pf(min(site.clicks, 2000)) / 5
    if at + 1 < len(history):
        describe_click(page, history, at + 1, &out.click)
    out.usual_click = site.profile


@cython.final
@cython.internal
cdef class PageCandidates:
    """Working memory in which the sources add their shares for one prediction at a time."""

    cdef UrlTable urls
    cdef bint may_model_decide
    cdef Url page
    cdef Considered items[CONSIDERED_MAX]
    cdef int count

    cdef NextPages predict(self, list history, bint with_inputs):
        """Return the candidates after `history`, which is newest first and on one host."""
        cdef NextPages result = self.reuse(history)
        if result is None:
            result = self.find(history)
            if with_inputs:
                self.describe(result, history)
        return result

    cdef NextPages reuse(self, list history):
        """Return the recent ranking for the start of a visit, or None."""
        cdef Url page = history[0]
        cdef const Ranking *ranking = page.ranking
        if len(history) > 1 or ranking == NULL or ranking.views < REUSE_VIEWS_MIN:
            return None
        if (fabs(self.urls.now_s - ranking.at_s) > REUSE_S
                or page.views > REUSE_GROWTH * ranking.views):
            return None
        return recall_ranking(self.urls, page, self.may_model_decide)

    cdef NextPages find(self, list history):
        """Return the candidates with the hand rule's probabilities."""
        cdef NextPages result = NextPages.__new__(NextPages)
        cdef int i
        self.page, self.count = history[0], 0
        self.urls.stamp += 1
        self.add_links()
        cdef Considered *item
        for i in range(len(history) - 1, 0, -1):
            if (item := self.consider(history[i], (<Url>history[i]).is_shared)) != NULL:
                item.recency = 1.0 / i
        self.add_counts(history)
        self.add_neighbors()
        for i in range(POPULAR_MAX):
            self.consider(self.urls.get(self.page.site.popular[i]))
        result.urls = self.choose(result.rule)
        result.may_model_decide = self.may_model_decide
        return result

    cdef Considered *consider(self, Url url, bint is_known_to_client=False) noexcept:
        """Return the item of a URL, or NULL if it must not be predicted.

        It must be linked, in the client's own history, or opened by two clients after other pages
        of the site. It may still be unlisted, so speculation rules check for a link themselves.
        """
        if url is None or url is self.page:
            return NULL
        if url.stamp == self.urls.stamp:
            return &self.items[url.index]
        if not (is_known_to_client or url.is_shared and url.is_navigated_to):
            return NULL
        if not url.is_page or url.host != self.page.host or self.count == CONSIDERED_MAX:
            return NULL
        cdef Considered *item = &self.items[self.count]
        memset(item, 0, sizeof(Considered))
        item.id, item.link = url.id, -1
        url.stamp, url.index = self.urls.stamp, self.count
        self.count += 1
        return item

    cdef int add_links(self) except -1:
        """Weigh the page's links by how often their position and their shape are clicked."""
        cdef Url page = self.page, url
        cdef Considered *item
        cdef float total = 0
        cdef uint8_t shape_counts[64]
        cdef int i
        memset(shape_counts, 0, sizeof(shape_counts))
        for i in range(page.link_count):
            url = self.urls.find(page.links[i])
            if (item := self.consider(url, url is not None and url.is_document)) != NULL:
                item.link = i
                shape_counts[url.shape % 64] += 1
        for i in range(self.count):
            item, url = &self.items[i], self.urls.get(self.items[i].id)
            item.shares[<int>LINKED] = (
                (get_share(&page.shape_group.counts, url.shape) + 0.1)
                / sqrtf(shape_counts[url.shape % 64]) * weigh_position(page, item.link))
            total += item.shares[<int>LINKED]
        for i in range(self.count):
            self.items[i].shares[<int>LINKED] /= total
        return 0

    cdef int add_counts(self, list history) except -1:
        cdef Url page = self.page, before
        cdef Py_ssize_t age
        self.add(&page.relations[<int>NEXT], FROM_PAGE, 1)
        self.add(&page.relations[<int>AFTER_TWO], FROM_LAST_TWO, 1, get_id(history, 1))
        self.add(&page.relations[<int>LATER], LATER_THAN_PAGE, 1)
        self.add(&page.relations[<int>EARLIER], EARLIER_THAN_PAGE, 1)
        self.add(&page.directory.counts, FROM_DIRECTORY, 1)
        self.add(&page.section.counts, FROM_SECTION, 1)
        for age in range(1, min(len(history), HISTORY)):
            before = history[age]
            if age == 1:
                self.add(&before.relations[<int>NEXT], FROM_PREVIOUS, 1)
            else:
                self.add(&before.relations[<int>NEXT], FROM_OLDER, 1.0 / (age - 1))
            self.add(&before.relations[<int>LATER], LATER_THAN_OLDER, 1.0 / age)
        return 0

    cdef int add(self, const Counts *counts, Source source, float weight,
                 uint32_t before=0) except -1:
        cdef int i, total = counts.total
        cdef Considered *item
        if source == FROM_LAST_TWO:
            total = 0
            for i in range(counts.length):
                total += counts.entries[i].count * (counts.entries[i].source == before)
        for i in range(counts.length):
            if counts.entries[i].count > 1 and counts.entries[i].source == before:
                if (item := self.consider(self.urls.get(counts.entries[i].target))) != NULL:
                    item.shares[<int>source] += weight * counts.entries[i].count / (total + 2)
        return 0

    cdef int add_neighbors(self) except -1:
        cdef list pages = self.urls.sorted_pages
        cdef Py_ssize_t i, at = locate_url(pages, self.page, &self.page.page_place)
        cdef Py_ssize_t after = at + self.page.is_shared
        cdef Considered *item
        for i in range(after, min(after + NEIGHBORS_AFTER, len(pages))):
            if (item := self.consider(pages[i])) != NULL:
                item.proximity = 1.0 / (i - after + 1)
        for i in range(max(0, at - NEIGHBORS_BEFORE), at):
            if (item := self.consider(pages[i])) != NULL:
                item.proximity = -1.0 / (at - i)
        return 0

    cdef int apply_rule(self, Considered *item) except -1:
        """The hand rule: a weighted sum of the shares, with less weight for pages already seen."""
        cdef Url url = self.urls.get(item.id)
        cdef TextFeatures text
        cdef int i
        url.update_popularity()
        item.score = 0.1 * url.recent_clicks / (url.site.clicks + 5)
        for i in range(<int>SOURCE_COUNT):
            item.score += RULE_WEIGHTS[i] * item.shares[i]
        if item.proximity:
            compare_text(self.page, url, &text)
            item.score += 0.06 * max(item.proximity, -item.proximity / 2) * text.common_prefix
        if item.recency:
            item.score += 0.15 * item.recency
            item.score *= min(1, 2 * estimate_repeat_rate(url.site))
        elif self.page.link_count and item.link < 0:
            item.score /= 2
        return 0

    cdef list choose(self, float *probabilities):
        """Move the best items to the front, write their probabilities, and return their URLs."""
        cdef int i, place, best, count = min(self.count, CANDIDATES)
        cdef Considered moved
        cdef float total = 0
        for i in range(self.count):
            self.apply_rule(&self.items[i])
        for place in range(count):
            best = place
            for i in range(place + 1, self.count):
                if self.items[i].score > self.items[best].score:
                    best = i
            moved = self.items[best]
            self.items[best] = self.items[place]
            self.items[place] = moved
            total += moved.score
        total = max(1, total + 0.3)
        for i in range(count):
            probabilities[i] = estimate_staying(self.page) * self.items[i].score / total
        return [self.urls.get(self.items[i].id) for i in range(count)]

    cdef int describe(self, NextPages result, list history) except -1:
        """Add GPT-2's inputs to the last result of `find`."""
        cdef float clicks = 1
        cdef Py_ssize_t i
        if not result.urls:
            return 0
        result.has_inputs = True
        if len(history) == 1:
            result.start = self.page
            self.begin_ranking(self.page)
        for i in range(min(len(history), HISTORY)):
            describe_view(history, i, &result.tokens[HISTORY - 1 - i])
        for i in range(len(result.urls)):
            clicks += (<Url>result.urls[i]).recent_clicks
        cdef Url previous = history[1] if len(history) > 1 else self.page
        for i in range(len(result.urls)):
            self.describe_candidate(result.urls[i], &self.items[i], previous, clicks,
                                    &result.features[i])
        return 0

    cdef int begin_ranking(self, Url page) except -1:
        if page.ranking == NULL:
            page.ranking = <Ranking *>PyMem_Malloc(sizeof(Ranking))
            if page.ranking == NULL:
                raise MemoryError()
            self.urls.size_bytes += sizeof(Ranking)
        page.ranking.count, page.ranking.views, page.ranking.at_s = 0, page.views, self.urls.now_s
        return 0

    cdef void describe_candidate(self, Url url, const Considered *item, Url previous,
                                 float candidate_clicks, CandidateFeatures *out) noexcept:
        cdef Url page = self.page
        cdef Site site = url.site
        cdef bint is_linked = item.link >= 0, is_seen = item.recency > 0
        cdef Shares shares
        memcpy(shares.sources, item.shares, sizeof(item.shares))
        shares.rule_score = item.score
        shares.site_clicks = url.recent_clicks / (site.clicks + 5)
        shares.site_views = url.recent_views / (site.views + 5)
        shares.trend = url.trend / min(TREND_VIEWS, site.views + 5)
        shares.candidate_clicks = url.recent_clicks / candidate_clicks
        out.is_present = 1
        out.clicks_from_page = log1pf(get_confirmed(&page.relations[<int>NEXT], url.id)) / 2
        out.recent_clicks = log1pf(min(url.recent_clicks, VIEWS_MAX)) / 3
        out.is_seen = is_seen
        out.recency = item.recency
        out.repeat_rate = is_seen * 2 * sqrtf((url.repeats + 3 * estimate_repeat_rate(site))
                                              / (url.recent_clicks + 3))
        out.proximity_after = max(0, item.proximity)
        out.proximity_before = max(0, -item.proximity)
        out.words_of_previous = compare_words(previous, url)
        out.is_linked = is_linked
        out.is_unlinked = page.link_count > 0 and not is_linked
        out.is_linked_from_previous = (previous is not page
                                       and previous.find_link(url.key_hash) >= 0)
        out.link_position = 1 - item.link / <float>page.link_count if is_linked else 0
        out.position_click_rate = logf(weigh_position(page, item.link)) if is_linked else 0
        out.linking_pages = is_linked * min(1, site.link_sketch[url.key_hash % LINK_SKETCH_SLOTS]
                                            / (site.parsed_pages + 1.0))
        out.shape_share = sqrtf(get_share(&page.shape_group.counts, url.shape))
        compare_text(page, url, &out.text)
        scale_shares(<float *>&shares, <float *>&out.root_shares, <float *>&out.log_shares)


cdef inline void scale_shares(const float *shares, float *roots, float *logs) noexcept:
    cdef size_t i
    for i in range(sizeof(Shares) // sizeof(float)):
        if shares[i]:
            roots[i], logs[i] = 2 * sqrtf(shares[i]), log1pf(300 * shares[i]) / 3
