# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, binding=True
"""Prefetch model: predicts the URLs that clients request next.

Count-based experts (Markov, PPM, skip-grams, URL templates, popularity) propose candidates. One
small network ranks them, and another estimates whether any client requests each in time. Memory is
bounded for any input. The model does no I/O and has no clock.

Read the parts in this order: `predict_tables.pxi` (count tables and their updates),
`predict_candidates.pxi` (candidates, the heuristic ranking and features), and `predict_neural_network.pxi`
(the networks and their training).
"""

from array import array

include "parts/predict_tables.pxi"
include "parts/predict_candidates.pxi"
include "parts/predict_neural_network.pxi"

# -- URL table: text, slot, sorted neighbors and eviction.

import re
from bisect import bisect_left

_DIGITS = re.compile(r"\d[\d.\-]*")

cdef enum:
    EVICTION_CHOICE = 8


cdef class _Names:
    cdef dict slots
    cdef list urls
    cdef list by_name  # "file name, NUL, URL", sorted
    cdef list by_path  # "path, NUL, URL", sorted
    cdef dict templates  # text to slot
    cdef list template_texts
    cdef list template_users
    cdef list free_templates
    cdef list free_slots
    cdef uint32_t count_max, hand

    def __cinit__(self, uint32_t count_max):
        self.count_max = count_max
        self.slots = {}
        self.urls = [""]
        self.by_name = []
        self.by_path = []
        self.templates = {}
        self.template_texts = [""]
        self.template_users = [0]
        self.free_templates = []
        self.free_slots = []
        self.hand = 0

    cdef str url_of(self, uint32_t stamp):
        return self.urls[stamp & ((1 << SLOT_BITS) - 1)]

    cdef uint32_t find_or_make(self, Tables *t, str url) except 0:
        """Return a URL's slot, inserting it and evicting an unpopular URL if necessary."""
        cdef object known = self.slots.get(url)
        cdef uint32_t slot, stamp
        cdef UrlEntry *entry
        if known is not None:
            return known
        if self.free_slots:
            slot = self.free_slots.pop()
            self.urls[slot] = url
        elif len(self.urls) <= self.count_max:
            slot = len(self.urls)
            self.urls.append(url)
        else:
            slot = self.choose_victim(t)
            self.forget(t, slot)
            self.urls[slot] = url
        entry = &t.entries[slot]
        # Include the slot's generation, so that a reused slot gets a different stamp.
        stamp = (t.successor_tables[slot].generation << SLOT_BITS) | slot
        memset(entry, 0, sizeof(UrlEntry))
        entry.stamp = stamp
        self.slots[url] = slot
        self.describe(t, entry, url)
        return slot

    cdef bint remove(self, Tables *t, str url):
        """Remove a URL, and return whether it was known."""
        cdef object slot = self.slots.get(url)
        if slot is None:
            return False
        self.forget(t, slot)
        self.free_slots.append(slot)
        return True

    cdef uint32_t choose_victim(self, Tables *t):
        """Return the least popular of the next few slots, which approximates LFU."""
        cdef uint32_t found = 0
        cdef int tries
        for tries in range(EVICTION_CHOICE):
            self.hand = self.hand % self.count_max + 1
            if found == 0 or t.entries[self.hand].recent < t.entries[found].recent:
                found = self.hand
        return found

    cdef void forget(self, Tables *t, uint32_t slot):
        cdef str url = self.urls[slot]
        cdef UrlEntry *entry = &t.entries[slot]
        cdef uint32_t generation = t.successor_tables[slot].generation + 1
        cdef Py_ssize_t position = bisect_left(self.by_name, name_of(url))
        if position > 0:
            t.entries[self.slot_in(self.by_name, position - 1)].by_name = entry.by_name
        del self.by_name[position]
        position = bisect_left(self.by_path, path_of(url))
        if position > 0:
            t.entries[self.slot_in(self.by_path, position - 1)].by_path = entry.by_path
        del self.by_path[position]
        del self.slots[url]
        self.template_users[entry.template] -= 1
        if self.template_users[entry.template] == 0:
            del self.templates[self.template_texts[entry.template]]
            memset(&t.templates[entry.template], 0, sizeof(Template))
            self.free_templates.append(entry.template)
        t.recent_total -= entry.recent
        t.visits_total -= entry.visits
        memset(&t.successor_tables[slot], 0, sizeof(SuccessorTable))
        t.successor_tables[slot].generation = generation & ((1 << (32 - SLOT_BITS)) - 1)
        entry.stamp = 0
        self.urls[slot] = ""

    cdef uint32_t slot_in(self, list order, Py_ssize_t position):
        cdef str name = order[position]
        return self.slots[name.partition("\0")[2]]

    cdef void describe(self, Tables *t, UrlEntry *entry, str url):
        """Compute a URL's directory and template, and insert it into the sorted lists."""
        cdef str directory, template
        cdef str name = name_of(url)
        cdef Py_ssize_t position = bisect_left(self.by_name, name)
        cdef uint32_t slot = self.slots[url]
        entry.by_name = self.slot_in(self.by_name, position) if position < len(self.by_name) else 0
        if position > 0:
            t.entries[self.slot_in(self.by_name, position - 1)].by_name = slot
        self.by_name.insert(position, name)
        name = path_of(url)
        position = bisect_left(self.by_path, name)
        entry.by_path = self.slot_in(self.by_path, position) if position < len(self.by_path) else 0
        if position > 0:
            t.entries[self.slot_in(self.by_path, position - 1)].by_path = slot
        self.by_path.insert(position, name)
        directory, _, template = url.partition("?")[0].rstrip("/").rpartition("/")
        entry.directory = <uint32_t> (hash(directory) & 0xFFFFFFFF)
        template = site_of(url) + _DIGITS.sub("#", template)
        entry.template = self.template_slot(template)

    cdef uint32_t template_slot(self, str text):
        cdef object known = self.templates.get(text)
        cdef uint32_t slot
        if known is not None:
            slot = known
        elif self.free_templates:
            slot = self.free_templates.pop()
            self.template_texts[slot] = text
            self.templates[text] = slot
        else:
            slot = len(self.template_texts)
            self.template_texts.append(text)
            self.template_users.append(0)
            self.templates[text] = slot
        self.template_users[slot] += 1
        return slot


cdef str name_of(str url):
    return url.partition("?")[0].rstrip("/").rpartition("/")[2].lower() + "\0" + url


cdef str path_of(str url):
    return url.lower() + "\0" + url


cdef str site_of(str url):
    """Return a URL's scheme and authority, if any. Templates are scoped to a site."""
    cdef list parts = url.split("/", 3)
    return "/".join(parts[:3]) + "/" if len(parts) > 3 and parts[0].endswith(":") else ""


cdef double SESSION_GAP_S = 30 * 60
cdef double RATE_WINDOW_S = 60
cdef enum:
    RATE_MAX = 600  # requests per minute above which a client is a bot, as in the sessionizer
    HALF_LIFE = 1500  # half-life of the popularity count, in requests
    URL_LENGTH_MAX = 2048

INPUT_COUNT = INPUTS
WEIGHT_COUNT = WEIGHTS
EXPERTS = ("markov", "ppm", "near", "template", "popular", "rule", "network", "mixture")


cdef class SequenceModel:
    cdef Tables t
    cdef Scratch *scratch
    cdef Trainer *trainer
    cdef Client *clients
    cdef _Names names
    cdef dict client_slots
    cdef list free_clients
    cdef uint32_t client_count_max, client_count
    cdef Record records[EXPERT_COUNT]
    cdef uint64_t seen_count
    cdef int latest_count
    cdef Sample *latest

    def __cinit__(self, *, uint32_t urls_max, uint32_t clients_max, uint32_t contexts_max,
                  uint32_t samples_max, double horizon_s):
        cdef Tables *t = &self.t
        if not (16 <= urls_max < (1 << SLOT_BITS) - 1 and clients_max and samples_max >= 4):
            raise ValueError("the predictor's size limits are out of range")
        self.names = _Names(urls_max)
        self.client_slots = {}
        self.free_clients = []
        self.client_count_max = clients_max
        t.url_count_max = urls_max
        t.context_mask = power_of_two(contexts_max // CONTEXT_WAYS) - 1
        t.mark_mask = power_of_two(16 * urls_max // MARK_WAYS) - 1
        t.unit = 1
        t.growth = exp(log(2.0) / HALF_LIFE)
        # Zero pages use no memory until written, so a small site stays small.
        t.entries = <UrlEntry *> calloc(urls_max + 1, sizeof(UrlEntry))
        t.successor_tables = <SuccessorTable *> calloc(urls_max + 1, sizeof(SuccessorTable))
        t.templates = <Template *> calloc(urls_max + 1, sizeof(Template))
        t.contexts = <Context *> calloc((t.context_mask + 1) * CONTEXT_WAYS, sizeof(Context))
        t.marks = <Mark *> calloc((t.mark_mask + 1) * MARK_WAYS, sizeof(Mark))
        self.clients = <Client *> calloc(clients_max + 1, sizeof(Client))
        self.scratch = <Scratch *> calloc(1, sizeof(Scratch))
        self.trainer = <Trainer *> calloc(1, sizeof(Trainer))
        if self.trainer is not NULL:
            self.trainer.samples = <Sample *> calloc(samples_max + 1, sizeof(Sample))
        if (t.entries is NULL or t.successor_tables is NULL or t.templates is NULL or t.contexts is NULL
                or t.marks is NULL or self.clients is NULL or self.scratch is NULL
                or self.trainer is NULL or self.trainer.samples is NULL):
            raise MemoryError("predictor")
        self.trainer.sample_count = samples_max // 2
        self.trainer.horizon_s = horizon_s
        self.trainer.random = 0x9E3779B97F4A7C15
        begin_network(&self.trainer.next, &self.trainer.random)
        begin_network(&self.trainer.use, &self.trainer.random)

    def __dealloc__(self):
        free(self.t.entries)
        free(self.t.successor_tables)
        free(self.t.templates)
        free(self.t.contexts)
        free(self.t.marks)
        free(self.clients)
        free(self.scratch)
        if self.trainer is not NULL:
            free(self.trainer.samples)
        free(self.trainer)

    def observe(self, uint64_t client, str url not None, double now_s, uint64_t size_bytes, bint is_page):
        cdef Client *session
        cdef UrlEntry *entry
        if len(url) > URL_LENGTH_MAX:
            return
        settle(self.trainer, &self.t, now_s)
        entry = &self.t.entries[self.names.find_or_make(&self.t, url)]
        self.t.number += 1
        age(&self.t)
        entry.size_bytes = max(entry.size_bytes, size_bytes)
        entry.is_page = is_page
        if client == 0:
            entry.last = self.t.number
            return
        session = self.find_client(client, now_s)
        check_rate(session, now_s)
        self.label_next(session, entry.stamp)
        learn_request(&self.t, session, entry, now_s)

    def predict(self, uint64_t client, double now_s):
        """Predict a client's next requests, and return the number of candidates."""
        cdef object slot = self.client_slots.get(client)
        cdef Client *session
        cdef Trainer *s = self.trainer
        cdef Sample *one
        cdef uint32_t position
        self.latest = NULL
        if slot is None:
            return 0
        session = &self.clients[<uint32_t> slot]
        if session.count == 0 or now_s - session.last_s > SESSION_GAP_S:
            return 0
        if (s.head + 1) % s.sample_count == s.settled or not should_train_on(s, session):
            # Use the scratch sample, which is not trained on. The ring is full if no sample's
            # horizon has passed.
            position = 2 * s.sample_count
        else:
            position = s.head
            keep(s, &s.samples[position])
            s.head = (position + 1) % s.sample_count
        one = &s.samples[position]
        one.count = generate_candidates(&self.t, self.scratch, session)
        one.number = self.t.number
        one.at_s = now_s
        one.next_row = UNKNOWN
        one.is_settled = False
        fill_sample(&self.t, self.scratch, session, one, s.samples[s.settled].number)
        score_next(s, one)
        session.sample = position
        session.sample_number = one.number
        self.latest = one
        return one.count

    def candidates(self, float probability_min):
        """Return (url, probability of a request within the horizon, bytes, expert index)."""
        cdef list found = []
        cdef UrlEntry *entry
        cdef float p
        cdef int at
        if self.latest is NULL:
            return found
        for at in range(self.latest.count):
            entry = entry_of(&self.t, self.latest.urls[at])
            if entry is NULL:
                continue
            p = use_probability(self.trainer, self.latest.inputs[at])
            if p >= probability_min:
                found.append((self.names.url_of(entry.stamp), p, entry.size_bytes,
                              main_expert(self.latest.inputs[at])))
        found.sort(key=_second, reverse=True)
        return found

    def next_probabilities(self):
        """Return (url, probability that this client requests it next) for the last prediction."""
        cdef list found = []
        cdef UrlEntry *entry
        cdef double total = 0
        cdef int row
        cdef bint is_ruled = self.records[EXPERT_RULE].merit >= self.records[EXPERT_NETWORK].merit
        cdef double[ROWS] weights
        if self.latest is NULL:
            return found
        for row in range(self.latest.count + 1):  # the last row is "none of them"
            weights[row] = exp(self.latest.inputs[row][IN_RULE] if is_ruled
                               else self.latest.next_scores[row])
            total += weights[row]
        for row in range(self.latest.count):
            entry = entry_of(&self.t, self.latest.urls[row])
            if entry is not NULL:
                found.append((self.names.url_of(entry.stamp), weights[row] / total))
        return found

    def set_horizon(self, double horizon_s):
        """Set the horizon for samples that are labeled from now on."""
        self.trainer.horizon_s = horizon_s

    def learn(self, int steps_max):
        """Run up to `steps_max` training steps, and return how many ran."""
        cdef Trainer *s = self.trainer
        cdef int given = 0
        with nogil:
            while given < steps_max:
                if has_batch(&s.next_labeled):
                    train_batch(s, False)
                elif has_batch(&s.use_labeled):
                    train_batch(s, True)
                else:
                    break
                given += 1
        return given

    def successors(self, str url not None):
        cdef object slot = self.names.slots.get(url)
        cdef Successors *next
        cdef list found = []
        cdef int at
        if slot is None:
            return found
        next = &self.t.successor_tables[<uint32_t> slot].next
        for at in range(SUCCESSORS):
            if entry_of(&self.t, next.items[at].url) is not NULL:
                found.append((self.names.url_of(next.items[at].url), next.items[at].weight,
                              next.items[at].weight / next.total))
        found.sort(key=_second, reverse=True)
        return found

    def forget_client(self, uint64_t client):
        cdef object slot = self.client_slots.pop(client, None)
        if slot is None:
            return False
        # Zero the slot, so that it keeps no trace of the client.
        unlink_client(self.clients, slot)
        memset(&self.clients[<uint32_t> slot], 0, sizeof(Client))
        self.free_clients.append(slot)
        return True

    def forget_url(self, str url not None):
        return self.names.remove(&self.t, url)

    def urls(self):
        return list(self.names.slots)

    def report(self):
        """Return each expert's accuracy: predictions evaluated, top-k hits and reciprocal rank sum.
        """
        cdef int at
        return {
            name: {
                "asked": self.seen_count,
                "first": self.records[at].first,
                "five": self.records[at].five,
                "ten": self.records[at].ten,
                "reciprocal": self.records[at].reciprocal,
            }
            for at, name in enumerate(EXPERTS)
        }

    cdef Client *find_client(self, uint64_t key, double now_s):
        """Return a client's current session or start one, evicting the least recently active."""
        cdef object known = self.client_slots.get(key)
        cdef uint32_t slot
        cdef Client *session
        if known is not None:
            slot = known
            unlink_client(self.clients, slot)
        elif self.free_clients:
            slot = self.free_clients.pop()
        elif self.client_count < self.client_count_max:
            self.client_count += 1
            slot = self.client_count
        else:
            slot = self.clients[0].newer
            unlink_client(self.clients, slot)
            del self.client_slots[self.clients[slot].key]
        session = &self.clients[slot]
        if known is None or now_s - session.last_s > SESSION_GAP_S:
            memset(session, 0, sizeof(Client))
            session.key = key
            session.began = self.t.number
            session.last_s = session.window_s = now_s
            self.client_slots[key] = slot
        link_client(self.clients, slot)
        return session

    cdef void label_next(self, Client *session, uint32_t url):
        """Label the client's pending prediction with the URL it requested, and score the experts.
        """
        cdef Trainer *s = self.trainer
        cdef Sample *one = &s.samples[session.sample]
        cdef int row = 0
        if session.sample_number == 0 or one.number != session.sample_number or one.next_row != UNKNOWN:
            return
        session.sample_number = 0
        while row < one.count and one.urls[row] != url:
            row += 1
        one.next_row = row
        self.seen_count += 1
        score_experts(self.records, one)
        if session.sample != 2 * s.sample_count:
            queue_sample(&s.next_labeled, session.sample)


def run_weights(weights, inputs):
    cdef Network *net = <Network *> calloc(1, sizeof(Network))
    cdef Pass kept
    cdef float row[INPUTS]
    cdef float output
    cdef int at
    if net is NULL:
        raise MemoryError("network")
    try:
        for at in range(WEIGHTS):
            (&net.weights.first[0][0])[at] = weights[at]
        for at in range(INPUTS):
            row[at] = inputs[at]
        transpose_weights(net)
        output = run_network(&net.weights, row, &kept)
        add_gradient(net, &kept, 1)
        return output, array("f", [(&net.gradient.first[0][0])[at] for at in range(WEIGHTS)])
    finally:
        free(net)


def _second(tuple each):
    return each[1]


cdef uint64_t power_of_two(uint64_t least):
    cdef uint64_t found = 1
    while found < least:
        found *= 2
    return found


cdef void check_rate(Client *session, double now_s) noexcept:
    """Mark a client that exceeds the rate limit as a bot, which excludes its session from training.
    """
    if now_s - session.window_s >= RATE_WINDOW_S:
        session.window_s, session.window_count = now_s, 0
    session.window_count += 1
    if session.window_count > RATE_MAX:
        session.is_bot = True


cdef void unlink_client(Client *clients, uint32_t slot) noexcept:
    clients[clients[slot].older].newer = clients[slot].newer
    clients[clients[slot].newer].older = clients[slot].older


cdef void link_client(Client *clients, uint32_t slot) noexcept:
    """Insert a client as the newest in the circular LRU list, whose sentinel is slot 0."""
    clients[slot].older = clients[0].older
    clients[slot].newer = 0
    clients[clients[0].older].newer = slot
    clients[0].older = slot
