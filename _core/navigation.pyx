# cython: language_level=3, binding=True, auto_pickle=False
"""The per-request work of prediction: sessions, counts and candidates.

`Navigation` reads the engine's access records. It calls Python only for a cached object that it
has not seen. It does no I/O, has no clock, and is not thread-safe. navigation.pyi documents the
interface, and `neuro.features.learning` explains the pipeline.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.list cimport PyList_GET_ITEM
from cpython.mem cimport PyMem_Free, PyMem_Malloc, PyMem_Realloc
from cpython.object cimport PyObject
from libc.math cimport INFINITY, exp, exp2, expf, fabs, log, log1pf, logf, pow, sqrtf
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport abs
from libc.string cimport memcmp, memcpy, memmove, memset

import zlib
from collections import OrderedDict
from operator import itemgetter

from neuro.util.key_parts import split_key


cdef extern from "neurocache.h" nogil:
    enum:
        NC_ACCESS_OPEN
        NC_ACCESS_PAGE_VIEW
        NC_ACCESS_COOKIE
        NC_ACCESS_BOT
        NC_ACCESS_ABORTED
        NC_OUTCOME_BYPASS
        NC_OUTCOME_ERROR
        NC_OUTCOME_MISS

    ctypedef uint64_t nc_object

    ctypedef struct nc_access:
        uint64_t time_us
        uint64_t hash[2]
        uint64_t client_hash
        nc_object object
        uint16_t status
        uint8_t outcome
        uint8_t flags

    int count_bits "__builtin_popcountll" (uint64_t)


include "parts/navigation_model_inputs.pxi"
include "parts/navigation_counts.pxi"
include "parts/navigation_scores.pxi"
include "parts/navigation_sessions.pxi"
include "parts/navigation_next_pages.pxi"
include "parts/navigation_prefetch.pxi"

cdef enum Decision:
    LEARNED, FROM_BOT, INELIGIBLE, WITH_COOKIE, NOT_STORED, PRIVATE_URL, TOO_MANY, DECISION_COUNT

cdef enum:
    # Relative costs of the work for one request, for fairness among clients and sites.
    REQUEST_WORK = 1
    VIEW_WORK = 4
    RULES_WORK = 15
    PARSE_WORK = 30
    CLIENT_WORK_MAX = 1200  # per minute, unless the load is low
    SHRINK_BYTES_MAX = 64 << 10
    ENDED_MAX = 4096
    ENDED_AT_ONCE = 1024
    PARSED_VISITS_MIN = 2  # Under load, a page with fewer is parsed only for speculation rules.
    RECENT_CLICKS = 32
    SCORED_MIN = 8  # page views of a batch that are predicted even if nothing could be prefetched

cdef double RECHECK_S = 120  # how long an object that was just served counts as cached
cdef double REPEAT_S = 5  # Under load, prefetches after the same URL are looked for this often.
cdef double HORIZON_S_MIN = 2  # With a shorter TTL, a prefetch cannot arrive in time.
cdef double HORIZON_STEP = 0.02  # relative change per request

SESSION_GAP_S = GAP_S

ctypedef struct ScoredClick:  # It has IDs, so it cannot keep an erased URL.
    double at_s
    uint32_t page, predicted, opened, rank
    float probability

cdef enum Level:  # neuro.engine.cpu_budget.Level
    LOW, HIGH, OVERLOAD


cdef inline Decision classify_record(const nc_access *record, bint with_cookies) noexcept:
    if not record.flags & NC_ACCESS_OPEN:
        return FROM_BOT if record.flags & NC_ACCESS_BOT else INELIGIBLE
    if record.flags & NC_ACCESS_ABORTED:
        return INELIGIBLE
    if record.flags & NC_ACCESS_COOKIE and not with_cookies:
        return WITH_COOKIE
    if record.object == 0 or (record.status != 200 and record.status != 304):
        return NOT_STORED
    if record.outcome == NC_OUTCOME_BYPASS or record.outcome == NC_OUTCOME_ERROR:
        return NOT_STORED
    return LEARNED


@cython.final
cdef class Navigation:
    cdef readonly UrlTable urls
    cdef readonly PrefetchCandidates prefetch
    cdef readonly double clicks
    cdef readonly Scores scores
    cdef public bint with_cookies, predicts_requests, keeps_requests, keeps_ended
    cdef public uint64_t seed
    cdef public object is_image
    cdef PageCandidates page_candidates
    cdef object sessions  # by client, longest idle first
    cdef Py_ssize_t sessions_max
    cdef list ended, page_views, sequence_steps, requests
    cdef double time_scale, horizon_s_max
    cdef int level
    cdef double share, view_share
    cdef ScoredClick recent_clicks[RECENT_CLICKS]  # a ring
    cdef int64_t recent_click_count
    cdef uint64_t decisions[<int>DECISION_COUNT]

    def __cinit__(self, int64_t bytes_max, double horizon_s=300, double time_scale=1):
        self.urls, self.sessions = UrlTable(0), OrderedDict()
        self.limit_growth(bytes_max)
        self.prefetch, self.page_candidates = PrefetchCandidates(self.urls), PageCandidates()
        self.page_candidates.urls = self.urls
        self.page_candidates.may_model_decide = True
        self.scores = Scores()
        self.prefetch.horizon_s = self.horizon_s_max = horizon_s
        self.time_scale, self.predicts_requests = time_scale, True
        self.set_load(LOW, 1, 1)
        self.ended, self.page_views, self.sequence_steps, self.requests = [], [], [], []

    @property
    def horizon_s(self):
        return self.prefetch.horizon_s

    @property
    def session_count(self):
        return len(self.sessions)

    @property
    def may_model_decide(self):
        return self.page_candidates.may_model_decide

    @may_model_decide.setter
    def may_model_decide(self, bint value):
        self.page_candidates.may_model_decide = value

    def limit_growth(self, int64_t bytes_max):
        # Evicting many URLs at once would stall the caller.
        self.urls.set_limit(max(bytes_max * 2 // 3, self.urls.size_bytes - SHRINK_BYTES_MAX))
        self.sessions_max = max(1, bytes_max // 3 // SESSION_BYTES)

    def set_load(self, int level, double share, double view_share):
        self.level, self.share, self.view_share = level, share, view_share

    cdef inline double locate_client(self, uint64_t client) noexcept:
        """Return the share above which a client is sampled. Its session then has no gaps."""
        return (mix(client ^ self.seed) >> 32) / 4294967296.0

    def count_records(self):
        names = ("learned", "bot", "ineligible", "cookie", "not_stored", "private_url", "too_many")
        return {name: self.decisions[i] for i, name in enumerate(names)}

    def read_records(self, bytes records not None, read_object, parse_object):
        cdef const nc_access *record = <const nc_access *>PyBytes_AS_STRING(records)
        cdef Decision decision
        cdef Py_ssize_t i, count = PyBytes_GET_SIZE(records) // sizeof(nc_access)
        for i in range(count):
            decision = classify_record(&record[i], self.with_cookies)
            if decision == LEARNED:
                decision = self.read_record(&record[i], read_object, parse_object)
            self.decisions[<int>decision] += 1

    def record(self, uint64_t client, Url url not None, double at_s, *, bint is_remote=False,
               bint is_shared=False):
        if self.urls.get(url.id) is url and url.key:
            self.urls.now_s = at_s * self.time_scale
            session = self.open_session(client, is_remote)
            session.count_request()
            self.learn(session, url, is_shared)

    def use_references(self, uint64_t client, Url url not None, bint had_links):
        cdef Session session = self.sessions.get(client)
        if session is None or self.urls.get(url.id) is not url:
            return
        if url.has_successor:
            self.report_sequence(session, url)
        if url.link_count and not (had_links or session.is_bot) and session.page_step.id == url.id:
            self.add_page_view(session, session.list_history(self.urls, url.host))

    def record_query(self, uint64_t client, Site site not None, double now_s):
        self.urls.now_s = now_s * self.time_scale
        cdef Session session = self.open_session(client, False)
        session.site = site
        if session.minute_work > CLIENT_WORK_MAX and self.get_level(site) > LOW:
            return False
        self.charge(session, site, RULES_WORK)
        return True

    def predict_pages(self, list history not None, bint with_inputs):
        cdef Url url, page = self.urls.find(history[len(history) - 1])
        if page is None or not page.is_page:
            return None
        found = [self.urls.find(key_hash) for key_hash in reversed(history)]
        known = [url for url in found if url is not None and url.is_page and url.host == page.host]
        return self.page_candidates.predict(known, with_inputs)

    cpdef bint is_viewing(self, uint64_t client, Url page):
        cdef Session session = self.sessions.get(client)
        return session is not None and not session.is_bot and session.page_step.id == page.id

    def estimate_links(self, uint64_t client, Url page not None, NextPages pages not None):
        if not self.is_viewing(client, page):
            return []
        pages.session = self.sessions[client]
        return self.prefetch.estimate_links(page, pages)

    def pop_page_views(self):
        found, self.page_views = self.page_views, []
        return found

    def use_predictions(self, list page_views not None):
        cdef NextPages pages
        cdef Session session
        for pages in page_views:
            session = pages.session
            # Under load, the visitor has got the page's ranking, which `learn_view` has counted.
            has_page_ranking = self.get_level(session.site) > LOW and session.is_view_predicted()
            if pages.view_count == session.view_count and not has_page_ranking:
                self.expect_click(session, pages)
            self.prefetch.add_next_pages(pages)

    def list_recent_clicks(self):
        cdef ScoredClick click
        cdef int64_t i, count = self.recent_click_count
        found = []
        for i in range(max(0, count - <int64_t>RECENT_CLICKS), count):
            click = self.recent_clicks[i % RECENT_CLICKS]
            found.append((click.at_s / self.time_scale, self.urls.get(click.page),
                          self.urls.get(click.predicted), click.probability,
                          self.urls.get(click.opened), click.rank))
        return found

    def pop_sequence_steps(self):
        found, self.sequence_steps = self.sequence_steps, []
        return found

    def pop_requests(self):
        found, self.requests = self.requests, []
        return found

    def postpone(self, Url url not None, uint32_t variant, double now_s, double until_s):
        self.prefetch.postpone(url, variant, min(until_s, now_s + RECHECK_S) * self.time_scale)

    def estimate_client_rate(self, Url url not None, double now_s):
        cdef int gaps = url.count_voters() - 1
        cdef double span_s = gaps * url.gap_s + fabs(now_s * self.time_scale - url.counted_s)
        return gaps + 1, max(0, gaps) / max(1, span_s / self.time_scale)

    def list_sessions(self):
        return list(self.sessions.values())

    def end_sessions(self, double now_s):
        cdef Session session
        for _ in range(min(len(self.sessions), <Py_ssize_t>ENDED_AT_ONCE)):
            session = next(iter(self.sessions.values()))
            if fabs(now_s * self.time_scale - session.last_s) <= GAP_S:
                return False
            self.end_session(self.sessions.pop(session.client))
        return bool(self.sessions)

    def pop_ended_sessions(self):
        ended, self.ended = self.ended, []
        return ended

    def list_views(self, Session session not None, uint32_t first):
        first = max(first, session.view_count - min(session.view_count, <uint32_t>PAGES_MAX))
        return [(self.urls.get(session.pages[i % PAGES_MAX].id),
                 session.pages[i % PAGES_MAX].at_s / self.time_scale)
                for i in range(first, session.view_count)]

    def forget_client(self, uint64_t client):
        cdef uint32_t tag = tag_client(client)
        cdef Calibration calibration
        cdef Session session
        cdef Group group
        cdef Url url
        cdef int i
        for url in self.urls.list_urls():
            if url.only_client == client:
                self.urls.remove(url)
            for i in range(VOTERS_MAX):
                url.voters[i] = 1 if url.voters[i] == tag else url.voters[i]
            for i in range(2):
                url.daily_tags[i] = 0 if url.daily_tags[i] == tag else url.daily_tags[i]
            for i in range(<int>NEXT, <int>RELATION_COUNT):
                remove_votes(&url.relations[i], <uint16_t>tag)
        for group in self.urls.groups.values():
            remove_votes(&group.counts, <uint16_t>tag)
        for calibration in self.prefetch.calibrations:
            calibration.forget_client(client)
        self.ended = [session for session in self.ended if session.client != client]
        return self.sessions.pop(client, None) is not None

    cdef inline int get_level(self, Site site) noexcept:
        return self.level if site is None else min(self.level, site.level_max)

    cdef inline double get_share(self, Site site, bint is_view) noexcept:
        """Return the share of a site's clients whose page views, or other requests, are read."""
        if self.get_level(site) != OVERLOAD:
            return 1
        return self.view_share if is_view else self.share

    cdef Decision read_record(self, const nc_access *record, read_object,
                             parse_object) except DECISION_COUNT:
        cdef Url url = self.urls.find(record.hash[0])
        cdef Session session = self.sessions.get(record.client_hash)
        # A record does not name its site, so an unknown URL counts toward that of its session.
        cdef Site site = url.site if url is not None else None if session is None else session.site
        if site is not None:
            site.offered_work += REQUEST_WORK
        cdef bint is_document = url is not None and url.is_document
        cdef bint is_view = is_document or record.flags & NC_ACCESS_PAGE_VIEW
        cdef double position = self.locate_client(record.client_hash)
        if position >= self.get_share(site, is_view):
            return TOO_MANY
        self.urls.now_s = record.time_us / 1e6 * self.time_scale
        session = self.open_session(record.client_hash, False)
        session.count_request()
        session.minute_work += REQUEST_WORK
        if self.get_level(site) > LOW:
            if session.minute_work > CLIENT_WORK_MAX:
                return TOO_MANY
            # Most images that are new to a busy site are never requested again.
            if (url is None and record.outcome == NC_OUTCOME_MISS and session.has_documents
                    and self.is_image is not None and self.is_image(record.object)):
                return TOO_MANY
        if url is None or url.find_object(record.object) < 0:
            url = read_object(record.object)
            if url is None:
                return PRIVATE_URL
            self.charge(session, url.site, VIEW_WORK)
        if not url.key:
            return PRIVATE_URL
        session.site = url.site
        url.site.done_work += REQUEST_WORK
        if position >= self.get_share(url.site, False):
            self.record_copy(session, url, record)
            self.learn_only_view(session, url)
            return LEARNED
        if url.needs_parsing and (self.get_level(url.site) == LOW or not url.is_document
                                  or url.visits >= PARSED_VISITS_MIN):
            self.charge(session, url.site, PARSE_WORK)
            parse_object(url, record.object, session.client)
        if not self.record_copy(session, url, record):
            return PRIVATE_URL
        self.learn(session, url, False)
        if self.keeps_requests and not session.is_bot:
            self.requests.append((url, session.client))
        return LEARNED

    cdef bint record_copy(self, Session session, Url url, const nc_access *record) noexcept:
        """Note the variant that a client has got, and its expiry. Returns False if it is gone."""
        cdef int at = url.find_object(record.object)
        if at < 0 or self.urls.get(url.id) is not url:
            return False
        if not session.is_bot:
            url.variant = url.handle_variants[at]
        if url.is_document and url.handle_variants[at]:
            session.variant, session.variant_host = url.handle_variants[at], url.host
        cdef double until_s = min(url.handle_expires_s[at], record.time_us / 1e6 + RECHECK_S)
        if until_s > record.time_us / 1e6:  # Otherwise a 304 may have extended the object.
            self.prefetch.postpone(url, self.prefetch.choose_variant(session, url),
                                   self.time_scale * until_s)
        return True

    cdef inline void charge(self, Session session, Site site, int work) noexcept:
        session.minute_work += work
        site.offered_work += work
        site.done_work += work

    cdef Session open_session(self, uint64_t client, bint is_remote):
        cdef Session session = self.sessions.get(client)
        if session is not None and fabs(self.urls.now_s - session.last_s) > GAP_S:
            self.end_session(self.sessions.pop(client))
            session = None
        if session is None:
            if len(self.sessions) >= self.sessions_max:
                self.end_session(self.sessions.popitem(last=False)[1])
            session = self.sessions[client] = Session.__new__(Session)
            session.client, session.is_remote, session.first_s = client, is_remote, self.urls.now_s
        elif <int64_t>session.last_s != <int64_t>self.urls.now_s:
            self.sessions.move_to_end(client)
        session.last_s = self.urls.now_s
        session.begin_minute(session.last_s)
        return session

    cdef int end_session(self, Session session) except -1:
        if self.keeps_ended and len(self.ended) < ENDED_MAX and session.view_count:
            self.ended.append(session)
        return 0

    cdef int learn(self, Session session, Url url, bint is_shared) except -1:
        count_client(self.urls, url, session, is_shared)
        if (url.has_successor or url.is_numbered) and not session.is_remote:
            self.report_sequence(session, url)
        cdef Step step = count_request(self.urls, session, url, self.prefetch.horizon_s)
        if step.is_counted:
            self.adapt_horizon(url.ttl_s * self.time_scale)
        cdef bint is_due = (self.get_level(url.site) == LOW
                            or fabs(self.urls.now_s - url.predicted_s) >= REPEAT_S)
        if is_due and not session.is_remote and not session.is_bot:
            url.predicted_s = self.urls.now_s
        if self.predicts_requests:
            self.prefetch.record_request(session, url)
            if is_due and (url.is_page or not (step.is_expected and session.expects_only_hits)):
                self.prefetch.add_successors(session, url)
        # In a session without HTML, such as that of a package manager, the extension decides.
        cdef bint is_view = url.is_document or (url.is_page and not session.has_documents)
        if url.is_page:
            session.is_crawler |= url.key.endswith(b"/robots.txt")
        if is_view and session.page_step.id != url.id:  # A reload is not a view.
            self.learn_view(session, url, is_due)
            session.page_step = step
        return self.urls.make_room()

    cdef int learn_only_view(self, Session session, Url page) except -1:
        """Count a view by a client whose other requests are skipped. It causes no prefetch."""
        count_client(self.urls, page, session, False)
        page.requested_s = self.urls.now_s
        self.prefetch.record_request(session, page)
        if page.is_document and session.page_step.id != page.id:
            self.learn_view(session, page, False)
            session.page_step = Step(page.id, session.position, self.urls.now_s, False, False)
        return self.urls.make_room()

    cdef int learn_view(self, Session session, Url page, bint is_due) except -1:
        cdef double now_s = self.urls.now_s
        cdef list history = session.list_history(self.urls, page.host)
        if session.view_count and not session.is_remote:
            self.count_click(session, page)
        session.add_view(page.id, now_s)
        if session.is_bot:
            return 0
        if session.is_view_counted():
            count_view(self.urls, page, history, <uint16_t>tag_client(session.client),
                       now_s - session.page_step.at_s < self.prefetch.horizon_s)
        if session.is_remote:
            return 0
        if self.get_level(page.site) > LOW:
            # The visitor's rules are those of the page, whether or not this view is predicted.
            self.expect_click(
                session, recall_ranking(self.urls, page, self.page_candidates.may_model_decide))
        if is_due:
            self.charge(session, page.site, VIEW_WORK)
            self.add_page_view(session, [page, *history[:PAGES_MAX - 1]])
        return 0

    cdef void count_click(self, Session session, Url page) noexcept:
        """Count a click, with or without a prediction, and those of the clients not sampled."""
        cdef double share = self.get_share(page.site, True)
        cdef bint was_predicted = session.is_view_predicted()
        if session.is_bot and not was_predicted:
            return
        self.clicks += 1 / share if share > 0 else 1
        if was_predicted:
            self.score_click(session, page)

    cdef void expect_click(self, Session session, NextPages pages) noexcept:
        """Count the pages that are sent after a session's latest view, and keep them for its click.

        A view is predicted a second time if the links of its page were not known at first.
        """
        cdef Prediction prediction
        if pages is None:
            return
        memset(&prediction, 0, sizeof(prediction))
        prediction.rule = pages.select_sent(pages.rule)
        if pages.has_model_output:
            prediction.model = pages.select_sent(pages.model)
            prediction.is_from_model = pages.uses_model()
            prediction.is_compared = session.is_view_counted()
        if session.is_view_predicted():
            self.scores.replace_view(&session.prediction, &prediction)
        else:
            self.scores.count_view(&prediction)
        session.predicted_view = session.view_count
        session.prediction = prediction

    cdef void score_click(self, Session session, Url page) noexcept:
        """Compare a click with the prediction that was made after the previous view."""
        cdef const SentPages *sent = &session.prediction.model
        self.scores.count_click(&session.prediction, page.id)
        if sent.count:
            self.recent_clicks[self.recent_click_count % RECENT_CLICKS] = ScoredClick(
                self.urls.now_s, session.page_step.id, sent.ids[0], page.id,
                find_rank(sent, page.id), sent.top_probability)
            self.recent_click_count += 1

    cdef int add_page_view(self, Session session, list history) except -1:
        cdef NextPages pages = self.page_candidates.reuse(history)
        if pages is None:
            pages = self.page_candidates.find(history)
            if not (len(self.page_views) < SCORED_MIN
                    or self.prefetch.may_add_next_pages(session, pages)):
                return 0
            self.page_candidates.describe(pages, history)
        pages.session, pages.view_count = session, session.view_count
        self.page_views.append(pages)
        return 0

    cdef int report_sequence(self, Session session, Url url) except -1:
        """Report a request with the session's last URL that differs from it only in numbers."""
        cdef Url previous = None, other
        cdef int i
        for i in range(WINDOW + 1 if url.is_numbered else 0):
            other = self.urls.get(session.steps[i].id if i < WINDOW else session.page_step.id)
            if other is not None and other.pattern == url.pattern:
                previous = other
                break
        if url.has_successor or previous is not None:
            self.sequence_steps.append((url, previous, session.client))
        return 0

    cdef void adapt_horizon(self, double ttl_s) noexcept:
        """Move the horizon toward the median TTL of the objects that clients miss.

        A prefetched object must be requested while it is fresh. Samples are weighted, because an
        object with half the TTL is missed twice as often. The least weight lets the horizon also
        follow TTLs that increase.
        """
        cdef double horizon_s = self.prefetch.horizon_s, step
        if ttl_s > 0:
            step = HORIZON_STEP * min(4, max(0.01, horizon_s / ttl_s))
            horizon_s *= 1 + step if ttl_s > horizon_s else 1 - step
            self.prefetch.horizon_s = min(self.horizon_s_max, max(HORIZON_S_MIN, horizon_s))
