# -- Sessions: each client's recent requests, and how they change the counts.
#
# One client has little influence. It is counted once per URL and session, and not again until
# VOTERS_MAX others have been. A click that only one client has made is invisible.

cdef enum:
    WINDOW = 12  # requests within which one URL follows another "soon"
    SEEN_MAX = 64
    PAGES_MAX = 64
    GROWTH_STEP = 8
    LATER_PAGES = 5
    SESSION_BYTES = 2048
    VISITS_MAX = 96  # visits at which a URL's SOON counts are halved, to follow changes
    VIEWS_MAX = 512
    COUNTED_VIEWS_MAX = 128  # page views of one session that change the counts
    DEPARTURES_MAX = 6  # clicks from the same page that one session can add
    REQUESTS_PER_MINUTE_MAX = 600  # above this, a client is a bot or many users at one address

cdef double GAP_S = 30 * 60  # idle time that ends a session, as is usual in web analytics
cdef float SCORE_STEP = 0.2
# Weight in a URL's request rate of a visit that was expected, and could have been prefetched.
cdef float EXPECTED_WEIGHT = 0.3

ctypedef struct Step:
    uint32_t id, position
    double at_s
    bint is_counted, is_expected

ctypedef struct SeenUrl:
    uint32_t id, position

ctypedef packed struct ViewedPage:
    uint32_t id
    double at_s


cdef void *grow_array(void *items, uint32_t count, size_t item_bytes) except NULL:
    """Make room for one more item in an array of `count`."""
    if count % GROWTH_STEP == 0:
        items = PyMem_Realloc(items, (count + GROWTH_STEP) * item_bytes)
        if items == NULL:
            raise MemoryError()
    return items


@cython.final
@cython.no_gc
cdef class Session:
    cdef readonly uint64_t client
    cdef readonly bint is_bot, is_remote
    cdef readonly uint32_t view_count
    cdef public uint32_t published_count
    cdef readonly double first_s, last_s
    cdef Site site  # of the last request
    cdef uint32_t variant  # of the last page
    cdef uint64_t variant_host
    cdef bint has_documents, is_crawler
    cdef bint expects_only_hits  # whether all subresources of the last prediction were cached
    cdef double minute_s
    cdef uint32_t minute_requests, minute_work

    cdef Step steps[WINDOW]  # newest first
    cdef Step page_step
    cdef uint32_t position  # requests so far
    # Most sessions are short, so these arrays grow as needed, up to SEEN_MAX and PAGES_MAX.
    cdef int seen_count
    cdef SeenUrl *seen
    cdef ViewedPage *pages  # a ring, indexed by the number of the view

    # Moving averages of how often a request was for a document, was in the previous URL's SOON
    # and PATHS, and continued an alphabetical scan.
    cdef float document_score, known_score, path_score, scan_score
    cdef uint32_t sample_counts[2]  # estimates that it has contributed: others, and of links
    cdef uint64_t awaited_bits  # a Bloom filter of their URLs
    cdef uint32_t predicted_view  # the number of the view that `prediction` was made after
    cdef Prediction prediction

    def __dealloc__(self):
        PyMem_Free(self.seen)
        PyMem_Free(self.pages)

    @property
    def is_human(self):
        return not (self.is_bot or self.is_crawler)

    cdef inline bint is_view_counted(self) noexcept:
        """Whether the latest view may influence the predictions for other clients."""
        return self.view_count <= COUNTED_VIEWS_MAX and not self.is_crawler

    cdef inline bint is_view_predicted(self) noexcept:
        """Whether `prediction` was made after the latest view."""
        return self.predicted_view == self.view_count

    cdef inline uint32_t find_seen(self, uint32_t url_id) noexcept:
        """Return the position of the last request for a URL, or 0."""
        cdef int i
        for i in range(self.seen_count):
            if self.seen[i].id == url_id:
                return self.seen[i].position
        return 0

    cdef int add_step(self, const Step *step) except -1:
        cdef int i, oldest = 0
        memmove(&self.steps[1], &self.steps[0], (WINDOW - 1) * sizeof(Step))
        self.steps[0] = step[0]
        for i in range(self.seen_count):
            if self.seen[i].id == step.id:
                self.seen[i].position = step.position
                return 0
            if self.seen[i].position < self.seen[oldest].position:
                oldest = i
        if self.seen_count < SEEN_MAX:
            self.seen = <SeenUrl *>grow_array(self.seen, self.seen_count, sizeof(SeenUrl))
            oldest = self.seen_count
            self.seen_count += 1
        self.seen[oldest] = SeenUrl(step.id, step.position)
        return 0

    cdef int add_view(self, uint32_t url_id, double now_s) except -1:
        if self.view_count < PAGES_MAX:
            self.pages = <ViewedPage *>grow_array(self.pages, self.view_count, sizeof(ViewedPage))
        self.pages[self.view_count % PAGES_MAX] = ViewedPage(url_id, now_s)
        self.view_count += 1
        return 0

    cdef inline void begin_minute(self, double now_s) noexcept:
        if fabs(now_s - self.minute_s) >= 60:
            self.minute_s, self.minute_requests, self.minute_work = now_s, 0, 0

    cdef inline void count_request(self) noexcept:
        self.minute_requests += 1
        self.is_bot |= self.minute_requests > REQUESTS_PER_MINUTE_MAX

    cdef list list_history(self, UrlTable urls, uint64_t host):
        """Return the viewed pages on one host, newest first."""
        cdef list history = []
        cdef Url url
        cdef uint32_t i
        for i in range(min(self.view_count, <uint32_t>PAGES_MAX)):
            url = urls.get(self.pages[(self.view_count - 1 - i) % PAGES_MAX].id)
            if url is not None and url.host == host:
                history.append(url)
        return history


cdef inline uint32_t tag_client(uint64_t client) noexcept:
    return <uint32_t>mix(client) | 1  # Neither this nor its low 16 bits are 0.


cdef int count_client(UrlTable urls, Url url, Session session, bint is_shared) except -1:
    """Share a URL at its second client, and count the first three clients of the day.

    A client has another ID at each node, so only the IDs of one node can be compared.
    """
    cdef uint32_t tag = tag_client(session.client), day = <uint32_t>(urls.now_s / 86400)
    if session.is_remote:
        return urls.share(url) if is_shared else 0
    if url.only_client and url.only_client != session.client:
        urls.share(url)
    elif not url.is_shared:
        url.only_client = session.client
    if day != url.day:
        url.day, url.daily_clients, url.daily_tags[0], url.daily_tags[1] = day, 0, 0, 0
    if session.is_bot or session.is_crawler or url.daily_clients == 3:
        return 0
    if tag != url.daily_tags[0] and tag != url.daily_tags[1]:
        url.daily_tags[url.daily_clients % 2] = tag
        url.daily_clients += 1
    return 0


cdef bint count_visit(Url url, uint32_t tag, double now_s) noexcept:
    """Count a visit and return True, unless its client is among the last that were counted."""
    cdef int i, voter_count = url.count_voters()
    for i in range(voter_count):
        if url.voters[i] == tag and now_s - url.requested_s < GAP_S:
            return False
    if voter_count:
        url.gap_s += (fabs(now_s - url.counted_s) - url.gap_s) / voter_count
    memmove(&url.voters[1], &url.voters[0], (VOTERS_MAX - 1) * sizeof(uint32_t))
    url.voters[0], url.counted_s = tag, now_s
    url.visits += 1
    if url.visits >= VISITS_MAX:
        url.visits //= 2
        halve_counts(&url.relations[<int>SOON])
    return True


cdef inline Entry *find_path(Url url, uint32_t before) noexcept:
    """Return the entry with the URL that last came after `before` and `url`."""
    cdef Counts *paths = &url.relations[<int>PATHS]
    cdef int i
    for i in range(paths.length):
        if paths.entries[i].source == before:
            return &paths.entries[i]
    return NULL


cdef int count_path(UrlTable urls, Session session, Url previous, Url url) except -1:
    cdef Entry *entry = find_path(previous, session.steps[1].id)
    cdef bint is_repeated = entry != NULL and entry.target == url.id
    session.path_score += SCORE_STEP * (is_repeated - session.path_score)
    if session.steps[0].is_counted:
        if entry == NULL:
            entry = append_entry(&previous.relations[<int>PATHS], PATHS_MAX, &urls.size_bytes)
        entry.source, entry.target = session.steps[1].id, url.id
    return 0


cdef int count_soon(UrlTable urls, const Step *before, Url url) except -1:
    cdef Url source = urls.get(before.id)
    if source is None or not before.is_counted:
        return 0
    cdef Counts *counts = &source.relations[<int>SOON]
    cdef Entry *entry = find_entry(counts, 0, url.id)
    if entry == NULL:
        entry = append_entry(counts, SOON_MAX, &urls.size_bytes)
        entry.target = url.id
    entry.count += entry.count < TOTAL_MAX
    return 0


cdef Step count_request(UrlTable urls, Session session, Url url, double horizon_s) except *:
    """Count a request as a successor of the session's earlier ones, and return its step."""
    cdef double now_s = urls.now_s
    cdef uint32_t seen_at = session.find_seen(url.id)
    cdef Url previous = urls.get(session.steps[0].id)
    cdef bint is_expected = (previous is not None
                             and find_entry(&previous.relations[<int>SOON], 0, url.id) != NULL)
    cdef Step step = Step(url.id, session.position + 1, now_s, False, is_expected)
    cdef const Step *before
    cdef int i
    if not seen_at and not session.is_bot:
        step.is_counted = count_visit(url, tag_client(session.client), now_s)
    url.recent = url.count_recent(now_s) + step.is_counted * (EXPECTED_WEIGHT if is_expected else 1)
    url.requested_s = now_s
    if previous is not None:
        session.known_score += SCORE_STEP * (is_expected - session.known_score)
        count_path(urls, session, previous, url)
    for i in range(WINDOW + (session.page_step.position < session.steps[WINDOW - 1].position)):
        before = &session.steps[i] if i < WINDOW else &session.page_step
        if before.position > seen_at and now_s - before.at_s < horizon_s:
            count_soon(urls, before, url)
    session.document_score += SCORE_STEP * (url.is_document - session.document_score)
    session.has_documents |= url.is_document
    session.position += 1
    session.add_step(&step)
    return step


cdef int count_view(UrlTable urls, Url page, list history, uint16_t voter,
                    bint is_in_time) except -1:
    """Count a page view. `history` has the session's earlier pages, newest first."""
    cdef Site site = page.site
    cdef double kept = 1 - 1 / POPULARITY_VIEWS
    site.clock += 1
    site.views = site.views * kept + 1
    site.clicks *= kept
    site.repeats *= kept
    site.clicks_in_time *= kept
    page.update_popularity()
    cdef int returns = count_occurrences(history, page)
    if returns >= DEPARTURES_MAX:
        return 0
    if history and count_occurrences(history, history[0]) <= DEPARTURES_MAX:
        count_departure(urls, page, history, voter)
        site.clicks += 1
        site.clicks_in_time += is_in_time
        site.repeats += returns > 0
        if page.last_clicker != voter:
            page.is_navigated_to |= page.last_clicker != 0
            page.last_clicker = voter
            page.repeats += returns > 0
            page.recent_clicks += 1
            urls.update_popular(page)
    page.views += 1
    if page.last_viewer != voter:
        page.last_viewer = voter
        page.recent_views += 1
        page.trend += 1
    if page.views >= VIEWS_MAX:
        page.views /= 2
        page.continued /= 2
    return 0


cdef int count_departure(UrlTable urls, Url page, list history, uint16_t voter) except -1:
    """Count a click from the newest page of `history` to `page`."""
    cdef Url previous = history[0], before
    cdef Site site = page.site
    cdef int64_t *size = &urls.size_bytes
    cdef ClickFeatures features
    cdef float *click = <float *>&features
    cdef float *profile = <float *>&site.profile
    cdef int i, link = previous.find_link(page.key_hash)
    memset(&features, 0, sizeof(features))
    describe_click(page, history, 0, &features)
    for i in range(<int>(sizeof(features) // sizeof(float))):
        profile[i] += (click[i] - profile[i]) / (site.profile_clicks + 10)
    site.profile_clicks += site.profile_clicks < 200
    if link >= 0:
        for i in range(POSITION_BUCKETS):
            site.position_clicks[i] *= 0.998
        site.position_clicks[link * POSITION_BUCKETS // previous.link_count] += 1
    previous.continued += 1
    for i in range(len(history) - 1):
        if history[i] is page and history[i + 1] is previous:
            return 0  # A click counts once per session.
    count_click(&previous.relations[<int>NEXT], 0, page.id, voter, size)
    count_click(&previous.directory.counts, 0, page.id, voter, size)
    count_click(&previous.section.counts, 0, page.id, voter, size)
    count_click(&previous.shape_group.counts, 0, page.shape, voter, size)
    count_click(&previous.relations[<int>AFTER_TWO], get_id(history, 1), page.id, voter, size)
    for before in history[:LATER_PAGES]:
        if before is not page:
            count_click(&before.relations[<int>LATER], 0, page.id, voter, size)
            count_click(&page.relations[<int>EARLIER], 0, before.id, voter, size)
    return 0


cdef inline uint32_t get_id(list history, Py_ssize_t index) noexcept:
    return (<Url>history[index]).id if index < len(history) else 0


cdef inline int count_occurrences(list history, Url url) noexcept:
    cdef int count = 0
    for each in history:
        count += each is url
    return count
