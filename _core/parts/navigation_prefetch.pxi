# -- Candidates for origin prefetch: the probability that any client requests a URL soon.
#
# It is estimated in three steps:
#
# 1. For a page, the next-page prediction gives a probability. For any URL, the counts give the
#    share of clients that requested it soon after the session's last URLs. A client that repeats a
#    path, or scans URLs alphabetically like a mirror, is expected to continue.
# 2. An online logistic regression corrects that by how often similar estimates came true.
# 3. The URL's own request rate adds the probability that another client requests it.
#
# Sources: Padmanabhan and Mogul, "Using Predictive Prefetching to Improve World Wide Web Latency",
# 1996; Platt, "Probabilistic Outputs for Support Vector Machines", 1999.

cdef enum:
    CONTEXT_LENGTH = 6
    PATH_REACH = 5  # requests that are predicted along a path that was taken before
    SCAN_REACH = 8
    POSITION_MAX = 128  # length from which all sessions count as equally long
    CALIBRATION_FEATURES = 17
    SAMPLES_MAX = 4096  # estimates that await their outcome
    SESSION_SAMPLES_MIN = 32  # estimates that a session may always contribute
    SESSION_SHARE = 16  # Beyond those, it contributes at most one in this many.
    REPLAY_MAX = 8192
    REPLAY_STEPS = 3  # In their original order, each session would overwrite the others' outcomes.

cdef float[6] CONTEXT_WEIGHTS = [1.0, 0.4, 0.3, 0.2, 0.15, 0.1]  # newest request first
cdef float SHARE_MIN = 0.03, ENTRY_SHARE_MIN = 0.025
cdef float REPEAT_PENALTY = 3  # initial reduction of the log odds of a URL that the client has
# A session scans if, on moving average, it has requested this share of the SCAN_REACH URLs that
# alphabetically precede its current one.
cdef float SCAN_SCORE_MIN = 0.3
cdef float SCAN_STEP = 0.1
cdef float LEARNING_RATE = 0.005
# Weights of this client's and other clients' expected requests, chosen on public logs.
cdef double OWN_WEIGHT = 2, OTHERS_WEIGHT = 2

ctypedef struct Sample:
    float log_odds
    float features[CALIBRATION_FEATURES]  # each of a magnitude of about 1
    bint is_requested

ctypedef struct Awaited:
    Sample sample
    double at_s
    uint64_t client, key
    int64_t earlier  # serial number of the previous estimate with this key, or -1

ctypedef struct Expected:
    uint32_t id
    float share, scan_score
    bint is_on_path


@cython.final
@cython.internal
cdef class Calibration:
    """A logistic regression that corrects log odds. Its weights start at 0 and are not saved."""

    cdef float weights[CALIBRATION_FEATURES]
    cdef Awaited *awaited  # a ring, indexed by serial number
    cdef int64_t first, end
    cdef dict latest  # serial number by key
    cdef Sample *replay
    cdef int replay_count
    cdef uint64_t random
    # The first estimates for the links of new pages are often far too low, so all are learned from.
    cdef bint is_for_links

    def __cinit__(self, bint is_for_links=False):
        self.is_for_links = is_for_links
        self.latest = {}
        self.awaited = <Awaited *>PyMem_Malloc(SAMPLES_MAX * sizeof(Awaited))
        self.replay = <Sample *>PyMem_Malloc(REPLAY_MAX * sizeof(Sample))
        if self.awaited == NULL or self.replay == NULL:
            raise MemoryError()

    def __dealloc__(self):
        PyMem_Free(self.awaited)
        PyMem_Free(self.replay)

    cdef inline double draw(self) noexcept:
        self.random += <uint64_t>0x9e3779b97f4a7c15
        return (mix(self.random) >> 11) / 9007199254740992.0

    cdef float estimate(self, const Sample *sample) noexcept:
        cdef float log_odds = sample.log_odds
        cdef int i
        for i in range(CALIBRATION_FEATURES):
            log_odds += self.weights[i] * sample.features[i]
        return 1 / (1 + expf(-max(-30, log_odds)))

    cdef int expect(self, Session session, Url url, const Sample *sample, float p,
                    double now_s) except -1:
        """Offer an estimate for learning. High ones are preferred, since they cause fetches."""
        cdef double share = 1 - session.sample_counts[self.is_for_links] / (
            SESSION_SAMPLES_MIN + self.replay_count / <double>SESSION_SHARE)
        if not self.is_for_links:
            share *= p
        if self.end - self.first == SAMPLES_MAX or self.draw() >= share:
            return 0
        cdef uint64_t key = mix(session.client) + url.id
        cdef Awaited *entry = &self.awaited[self.end % SAMPLES_MAX]
        entry.sample = sample[0]
        entry.at_s, entry.client, entry.key = now_s, session.client, key
        entry.earlier = self.latest.get(key, -1)
        self.latest[key] = self.end
        self.end += 1
        session.sample_counts[self.is_for_links] += 1
        session.awaited_bits |= <uint64_t>1 << url.id % 64
        return 0

    cdef int record_request(self, Session session, Url url) except -1:
        cdef int64_t serial = self.latest.pop(mix(session.client) + url.id, -1)
        while serial >= self.first:
            self.awaited[serial % SAMPLES_MAX].sample.is_requested = True
            serial = self.awaited[serial % SAMPLES_MAX].earlier
        return 0

    cdef int learn(self, double now_s, double horizon_s) except -1:
        """Learn from the estimates whose horizon has passed."""
        cdef Awaited *due
        while self.first < self.end:
            due = &self.awaited[self.first % SAMPLES_MAX]
            if fabs(now_s - due.at_s) <= horizon_s:
                break
            if due.client:
                self.train(&due.sample)
                if self.latest.get(due.key) == self.first:
                    del self.latest[due.key]
            self.first += 1
        return 0

    cdef int forget_client(self, uint64_t client) except -1:
        cdef Awaited *each
        cdef int64_t serial
        for serial in range(self.first, self.end):
            each = &self.awaited[serial % SAMPLES_MAX]
            if each.client == client:
                self.latest.pop(each.key, None)
                each.client = each.key = 0
        return 0

    cdef void train(self, const Sample *outcome) noexcept:
        cdef const Sample *sample
        cdef float step
        cdef int i, _
        if self.replay_count < REPLAY_MAX:
            self.replay[self.replay_count] = outcome[0]
            self.replay_count += 1
        else:
            self.replay[<int>(self.draw() * REPLAY_MAX)] = outcome[0]
        for _ in range(REPLAY_STEPS):
            sample = &self.replay[<int>(self.draw() * self.replay_count)]
            step = LEARNING_RATE * (sample.is_requested - self.estimate(sample))
            for i in range(CALIBRATION_FEATURES):
                self.weights[i] += step * sample.features[i]


@cython.final
@cython.no_gc
cdef class Candidate:
    cdef readonly Url url
    cdef readonly double p
    cdef readonly uint64_t client
    cdef readonly uint32_t variant
    cdef readonly bint is_from_model


@cython.final
cdef class PrefetchCandidates:
    cdef public double probability_min
    cdef UrlTable urls
    cdef Calibration for_subresources, for_documents, for_next_pages, for_links
    cdef tuple calibrations
    cdef dict found  # by URL and variant
    cdef uint32_t round
    cdef double horizon_s
    cdef Expected items[CONTEXT_LENGTH * SOON_MAX + PATH_REACH + SCAN_REACH]
    cdef int count

    def __cinit__(self, UrlTable urls not None):
        self.urls, self.found, self.probability_min = urls, {}, 0.05
        self.for_subresources, self.for_documents = Calibration(), Calibration()
        self.for_next_pages, self.for_links = Calibration(), Calibration(is_for_links=True)
        self.calibrations = (self.for_subresources, self.for_documents, self.for_next_pages,
                             self.for_links)

    def pop_all(self):
        found, self.found = self.found, {}
        return list(found.values())

    cpdef bint is_postponed(self, Url url) noexcept:
        return 0 < url.postponed_s - self.urls.now_s <= GAP_S and url.postponed_round == self.round

    def reconsider_all(self):
        self.round += 1

    cdef inline void postpone(self, Url url, uint32_t variant, double until_s) noexcept:
        url.postponed_s, url.postponed_variant, url.postponed_round = until_s, variant, self.round

    cdef int record_request(self, Session session, Url url) except -1:
        cdef Calibration each
        for each in self.calibrations:
            if each.first < each.end:
                each.learn(self.urls.now_s, self.horizon_s)
                if session.awaited_bits >> url.id % 64 & 1:
                    each.record_request(session, url)
        return 0

    cdef bint may_add_next_pages(self, Session session, NextPages pages) noexcept:
        """Whether an uncached page is likely enough that GPT-2 might let it be prefetched."""
        cdef int i
        for i in range(len(pages.urls)):
            if pages.rule[i] < self.probability_min / 4:
                break
            if not self.is_cached(session, pages.urls[i]):
                return True
        return False

    cdef int add_next_pages(self, NextPages pages) except -1:
        cdef Sample sample
        cdef int i
        for i in range(len(pages.urls)):
            if self.describe_next_page(pages, i, &sample):
                self.offer(self.for_next_pages, pages.session, pages.urls[i], &sample,
                           pages.uses_model())
        return 0

    cdef list estimate_links(self, Url page, NextPages pages):
        """Return a candidate for each link of the viewed page that may be uncached."""
        cdef Session session = pages.session
        cdef list found = []
        cdef Candidate candidate
        cdef Sample sample
        cdef int i, link
        for i in range(len(pages.urls)):
            link = page.find_link((<Url>pages.urls[i]).key_hash)
            if link < 0 or not self.describe_next_page(pages, i, &sample):
                continue
            # Most of these pages have no clicks yet, so their links' positions matter more.
            sample.features[9] = 2 * logf(weigh_position(page, link))
            candidate = Candidate.__new__(Candidate)
            candidate.url, candidate.client = pages.urls[i], session.client
            candidate.variant = self.choose_variant(session, candidate.url)
            candidate.p = self.estimate_use(self.for_links, session, candidate.url, &sample)
            found.append(candidate)
        return found

    cdef bint describe_next_page(self, NextPages pages, int index, Sample *sample) noexcept:
        """Describe a next page, or return False if it is cached or too unlikely."""
        cdef Session session = pages.session
        cdef Url url = pages.urls[index]
        cdef float p = pages.get_probabilities()[index]
        if p < SHARE_MIN / 2 or self.is_cached(session, url):
            return False
        memset(sample, 0, sizeof(Sample))
        self.describe_session(session, sample.features)
        sample.log_odds = to_log_odds(p * (url.site.clicks_in_time + 1) / (url.site.clicks + 1))
        sample.features[5] = sample.log_odds / 2 + 1
        sample.features[6] = session.find_seen(url.id) > 0
        sample.features[7] = pages.uses_model()
        sample.features[8] = log1pf(url.visits) / 3
        return True

    cdef int add_successors(self, Session session, Url current) except -1:
        """Add the URLs that the counts expect after the request that was just recorded."""
        cdef Sample sample
        cdef Expected *item
        cdef Url url
        cdef int i
        self.count = 0
        self.urls.stamp += 1
        self.expect_soon(session)
        self.expect_scan(session, current)
        self.expect_path(session)
        self.describe_session(session, sample.features)
        sample.features[5] = 1 / sqrtf(current.visits + 1)
        sample.features[6] = current.is_document
        sample.is_requested = False
        cdef Py_ssize_t found_before = len(self.found)
        session.expects_only_hits = session.has_documents
        for i in range(self.count):
            item = &self.items[i]
            if item.share >= SHARE_MIN or item.scan_score or item.is_on_path:
                url = self.urls.get(item.id)
                if url is not current and not self.is_cached(session, url):
                    session.expects_only_hits &= url.is_page
                    self.describe_successor(session, current, url, item, &sample)
                    self.offer(self.for_documents if url.is_document else self.for_subresources,
                               session, url, &sample, False)
        session.minute_work += (len(self.found) - found_before) // 4
        return 0

    cdef Expected *expect(self, Url url) noexcept:
        if url is None or not url.is_shared:
            return NULL
        if url.stamp != self.urls.stamp:
            url.stamp, url.index = self.urls.stamp, self.count
            self.items[self.count] = Expected(url.id, 0, 0, False)
            self.count += 1
        return &self.items[url.index]

    cdef int expect_soon(self, Session session) except -1:
        cdef list context = []
        cdef double since_s = self.urls.now_s - self.horizon_s
        cdef float total = 0, unit
        cdef Counts *counts
        cdef Expected *item
        cdef Url url
        cdef int i, age
        for i in range(WINDOW):
            if len(context) < CONTEXT_LENGTH and session.steps[i].at_s >= since_s:
                if (url := self.urls.get(session.steps[i].id)) is not None:
                    total += CONTEXT_WEIGHTS[len(context)]
                    context.append(url)
        for age in range(len(context)):
            url = context[age]
            counts = &url.relations[<int>SOON]
            unit = CONTEXT_WEIGHTS[age] / total / (url.visits + 1)
            for i in range(counts.length):
                # Most of the cost is reading the URLs, and most entries are far too rare.
                if counts.entries[i].count < ENTRY_SHARE_MIN * url.visits:
                    continue
                if (item := self.expect(self.urls.get(counts.entries[i].target))) != NULL:
                    item.share += unit * counts.entries[i].count
        return 0

    cdef int expect_scan(self, Session session, Url current) except -1:
        cdef list urls = self.urls.sorted_urls
        cdef Py_ssize_t i, at = locate_url(urls, current, &current.url_place)
        cdef Py_ssize_t after = at + current.is_shared
        cdef int covered = 0
        for i in range(max(0, at - SCAN_REACH), at):
            covered += session.find_seen((<Url>urls[i]).id) > 0
        session.scan_score += SCAN_STEP * (covered / <float>SCAN_REACH - session.scan_score)
        if session.scan_score >= SCAN_SCORE_MIN:
            for i in range(after, min(after + SCAN_REACH, len(urls))):
                self.expect(urls[i]).scan_score = session.scan_score
        return 0

    cdef int expect_path(self, Session session) except -1:
        cdef uint32_t before = session.steps[1].id
        cdef Url url = self.urls.get(session.steps[0].id)
        cdef Expected *item
        cdef Entry *entry
        cdef int _
        for _ in range(PATH_REACH):
            if url is None or (entry := find_path(url, before)) == NULL:
                break
            before, url = url.id, self.urls.get(entry.target)
            if (item := self.expect(url)) != NULL:
                item.is_on_path = True
        return 0

    cdef void describe_session(self, Session session, float *out) noexcept:
        out[0] = 1
        # In overload, a session can have views, but no counted request.
        out[1] = logf(min(max(1, session.position), <uint32_t>POSITION_MAX)) / 3
        out[2] = 2 * session.document_score
        out[3] = session.known_score
        out[4] = session.path_score

    cdef void describe_successor(self, Session session, Url current, Url url, const Expected *item,
                                 Sample *sample) noexcept:
        cdef const Entry *entry = find_entry(&current.relations[<int>SOON], 0, url.id)
        cdef float count = entry.count if entry != NULL else 0
        cdef float log_odds = to_log_odds(max(SHARE_MIN, item.share, item.scan_score))
        cdef bint is_seen = session.find_seen(url.id) > 0
        cdef float *out = sample.features
        sample.log_odds = log_odds - REPEAT_PENALTY * is_seen
        out[7] = log_odds / 2 + 1
        out[8] = is_seen
        out[9] = is_seen * session.path_score
        out[10] = item.scan_score
        out[11] = item.is_on_path
        out[12] = item.is_on_path * session.path_score * 3
        out[13] = 2 * sqrtf(min(1, count / (current.visits + 1)))
        out[14] = 2 * sqrtf(min(1, count / (url.visits + 1)))
        out[15] = count == 1
        out[16] = log1pf(url.visits) / 3

    cdef inline uint32_t choose_variant(self, Session session, Url url) noexcept:
        """Expect the client's own variant of a page, and the last one served of any other URL."""
        return session.variant if url.is_document and session.variant_host == url.host else url.variant

    cdef inline bint is_cached(self, Session session, Url url) noexcept:
        return self.is_postponed(url) and url.postponed_variant == self.choose_variant(session, url)

    cdef double estimate_use(self, Calibration calibration, Session session, Url url,
                             const Sample *sample) except -1:
        """Return the probability that any client requests a URL soon, and await the outcome."""
        cdef double now_s = self.urls.now_s, own = calibration.estimate(sample)
        # URLs in constant demand are cached anyway, and would dominate the calibration.
        if not url.visits or now_s - url.requested_s > self.horizon_s / 2:
            calibration.expect(session, url, sample, own, now_s)
        cdef double others = min(1, url.count_recent(now_s) / RATE_WINDOW_S * self.horizon_s)
        return 1 - pow(1 - min(0.995, own), OWN_WEIGHT) * exp(-OTHERS_WEIGHT * others)

    cdef int offer(self, Calibration calibration, Session session, Url url, const Sample *sample,
                   bint is_from_model) except -1:
        cdef double p = self.estimate_use(calibration, session, url, sample)
        if p < self.probability_min or session.is_remote:
            return 0
        cdef uint32_t variant = self.choose_variant(session, url)
        key = <uint64_t>variant << 32 | url.id
        cdef Candidate candidate = self.found.get(key)
        if candidate is None:
            candidate = self.found[key] = Candidate.__new__(Candidate)
            candidate.url, candidate.variant = url, variant
        if p > candidate.p:
            candidate.p, candidate.client = p, session.client
            candidate.is_from_model = is_from_model
        return 0
