# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, binding=True
"""What clients ask for next, and what anybody will: counts, and two small networks on top.

Owns the memory of it all, which has bounds whatever comes: `VisitModel` is told of requests, names
candidates, and learns. Never does input or output, never fetches, and keeps no clock.

The parts, in reading order: `predict_tables.pxi` (URLs, what follows them, what a request teaches),
`predict_candidates.pxi` (candidates, the hand rule, the inputs), `predict_network.pxi` (with the
predictions that wait for the truth).
"""

from array import array

include "parts/predict_tables.pxi"
include "parts/predict_candidates.pxi"
include "parts/predict_network.pxi"

# -- The URLs themselves: their text, their slot, their neighbours by name.
#
# Owns: which URLs are known, and who leaves when they are too many. Never: counts.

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
        """The slot of a URL. When all are taken, one that few want leaves."""
        cdef object known = self.slots.get(url)
        cdef uint32_t slot, stamp
        cdef Card *card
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
        card = &t.cards[slot]
        # What the slot was called before must not be its name again soon.
        stamp = (t.trails[slot].tenants << SLOT_BITS) | slot
        memset(card, 0, sizeof(Card))
        card.stamp = stamp
        self.slots[url] = slot
        self.describe(t, card, url)
        return slot

    cdef bint remove(self, Tables *t, str url):
        """Forgets a URL that the operator wants gone."""
        cdef object slot = self.slots.get(url)
        if slot is None:
            return False
        self.forget(t, slot)
        self.free_slots.append(slot)
        return True

    cdef uint32_t choose_victim(self, Tables *t):
        """The least wanted of the next few: near enough to the least wanted of all."""
        cdef uint32_t found = 0
        cdef int tries
        for tries in range(EVICTION_CHOICE):
            self.hand = self.hand % self.count_max + 1
            if found == 0 or t.cards[self.hand].recent < t.cards[found].recent:
                found = self.hand
        return found

    cdef void forget(self, Tables *t, uint32_t slot):
        cdef str url = self.urls[slot]
        cdef Card *card = &t.cards[slot]
        cdef uint32_t tenants = t.trails[slot].tenants + 1
        cdef Py_ssize_t place = bisect_left(self.by_name, name_of(url))
        if place > 0:
            t.cards[self.slot_in(self.by_name, place - 1)].by_name = card.by_name
        del self.by_name[place]
        place = bisect_left(self.by_path, path_of(url))
        if place > 0:
            t.cards[self.slot_in(self.by_path, place - 1)].by_path = card.by_path
        del self.by_path[place]
        del self.slots[url]
        self.template_users[card.template] -= 1
        if self.template_users[card.template] == 0:
            del self.templates[self.template_texts[card.template]]
            memset(&t.templates[card.template], 0, sizeof(Template))
            self.free_templates.append(card.template)
        t.recent_total -= card.recent
        t.visits_total -= card.visits
        memset(&t.trails[slot], 0, sizeof(Trail))
        t.trails[slot].tenants = tenants & ((1 << (32 - SLOT_BITS)) - 1)
        card.stamp = 0
        self.urls[slot] = ""

    cdef uint32_t slot_in(self, list order, Py_ssize_t place):
        cdef str name = order[place]
        return self.slots[name.partition("\0")[2]]

    cdef void describe(self, Tables *t, Card *card, str url):
        """Its directory, its template, and its place among the names."""
        cdef str directory, template
        cdef str name = name_of(url)
        cdef Py_ssize_t place = bisect_left(self.by_name, name)
        cdef uint32_t slot = self.slots[url]
        card.by_name = self.slot_in(self.by_name, place) if place < len(self.by_name) else 0
        if place > 0:
            t.cards[self.slot_in(self.by_name, place - 1)].by_name = slot
        self.by_name.insert(place, name)
        name = path_of(url)
        place = bisect_left(self.by_path, name)
        card.by_path = self.slot_in(self.by_path, place) if place < len(self.by_path) else 0
        if place > 0:
            t.cards[self.slot_in(self.by_path, place - 1)].by_path = slot
        self.by_path.insert(place, name)
        directory, _, template = url.partition("?")[0].rstrip("/").rpartition("/")
        card.directory = <uint32_t> (hash(directory) & 0xFFFFFFFF)
        template = site_of(url) + _DIGITS.sub("#", template)
        card.template = self.template_slot(template)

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
    """Scheme and authority, if the URL has them: a template belongs to a site."""
    cdef list parts = url.split("/", 3)
    return "/".join(parts[:3]) + "/" if len(parts) > 3 and parts[0].endswith(":") else ""


cdef double SESSION_GAP_S = 30 * 60
cdef double PACE_WINDOW_S = 60
cdef enum:
    PACE_MAX = 600  # as neuro.prefetch.sessionizer: more a minute is no person
    HALF_LIFE = 1500  # requests after which a visit counts half
    URL_LENGTH_MAX = 2048

INPUT_COUNT = INPUTS
WEIGHT_COUNT = WEIGHTS
EXPERTS = ("markov", "ppm", "near", "template", "popular", "rule", "network", "mixture")


cdef class VisitModel:
    cdef Tables t
    cdef Desk *desk
    cdef School *school
    cdef Client *clients
    cdef _Names names
    cdef dict client_slots
    cdef list free_clients
    cdef uint32_t client_count_max, client_count
    cdef Record records[EXPERT_COUNT]
    cdef uint64_t asked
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
        # Zeroed pages cost nothing before they are used: a small site takes little memory.
        t.cards = <Card *> calloc(urls_max + 1, sizeof(Card))
        t.trails = <Trail *> calloc(urls_max + 1, sizeof(Trail))
        t.templates = <Template *> calloc(urls_max + 1, sizeof(Template))
        t.contexts = <Context *> calloc((t.context_mask + 1) * CONTEXT_WAYS, sizeof(Context))
        t.marks = <Mark *> calloc((t.mark_mask + 1) * MARK_WAYS, sizeof(Mark))
        self.clients = <Client *> calloc(clients_max + 1, sizeof(Client))
        self.desk = <Desk *> calloc(1, sizeof(Desk))
        self.school = <School *> calloc(1, sizeof(School))
        if self.school is not NULL:
            self.school.samples = <Sample *> calloc(samples_max + 1, sizeof(Sample))
        if (t.cards is NULL or t.trails is NULL or t.templates is NULL or t.contexts is NULL
                or t.marks is NULL or self.clients is NULL or self.desk is NULL
                or self.school is NULL or self.school.samples is NULL):
            raise MemoryError("predictor")
        self.school.sample_count = samples_max // 2
        self.school.horizon_s = horizon_s
        self.school.random = 0x9E3779B97F4A7C15
        begin_network(&self.school.next, &self.school.random)
        begin_network(&self.school.use, &self.school.random)

    def __dealloc__(self):
        free(self.t.cards)
        free(self.t.trails)
        free(self.t.templates)
        free(self.t.contexts)
        free(self.t.marks)
        free(self.clients)
        free(self.desk)
        if self.school is not NULL:
            free(self.school.samples)
        free(self.school)

    def observe(self, uint64_t client, str url not None, double now_s, uint64_t size_bytes, bint is_page):
        cdef Client *who
        cdef Card *card
        if len(url) > URL_LENGTH_MAX:
            return
        settle(self.school, &self.t, now_s)
        card = &self.t.cards[self.names.find_or_make(&self.t, url)]
        self.t.number += 1
        age(&self.t)
        card.size_bytes = max(card.size_bytes, size_bytes)
        card.is_page = is_page
        if client == 0:
            card.last = self.t.number
            return
        who = self.find_client(client, now_s)
        keep_pace(who, now_s)
        self.answer(who, card.stamp)
        learn_request(&self.t, who, card, now_s)

    def predict(self, uint64_t client, double now_s):
        """How many candidates there are; `candidates` has them until the next call."""
        cdef object slot = self.client_slots.get(client)
        cdef Client *who
        cdef School *s = self.school
        cdef Sample *one
        cdef uint32_t place
        self.latest = NULL
        if slot is None:
            return 0
        who = &self.clients[<uint32_t> slot]
        if who.count == 0 or now_s - who.last_s > SESSION_GAP_S:
            return 0
        if (s.head + 1) % s.sample_count == s.settled or not has_voice(s, who):
            # Not learned from. The ring is full when the horizon is over for none of its samples.
            place = 2 * s.sample_count
        else:
            place = s.head
            keep(s, &s.samples[place])
            s.head = (place + 1) % s.sample_count
        one = &s.samples[place]
        one.count = make_drafts(&self.t, self.desk, who)
        one.number = self.t.number
        one.at_s = now_s
        one.next_row = UNKNOWN
        one.is_settled = False
        fill_sample(&self.t, self.desk, who, one, s.samples[s.settled].number)
        score_next(s, one)
        who.sample = place
        who.sample_number = one.number
        self.latest = one
        return one.count

    def candidates(self, float chance_min):
        """(url, chance that anybody asks for it within the horizon, bytes, index of the expert)."""
        cdef list found = []
        cdef Card *card
        cdef float p
        cdef int at
        if self.latest is NULL:
            return found
        for at in range(self.latest.count):
            card = card_of(&self.t, self.latest.urls[at])
            if card is NULL:
                continue
            p = use_chance(self.school, self.latest.inputs[at])
            if p >= chance_min:
                found.append((self.names.url_of(card.stamp), p, card.size_bytes,
                              main_expert(self.latest.inputs[at])))
        found.sort(key=_second, reverse=True)
        return found

    def next_chances(self):
        """(url, chance that this client asks for it next), of the latest prediction."""
        cdef list found = []
        cdef Card *card
        cdef double total = 0
        cdef int row
        cdef bint is_ruled = self.records[EXPERT_RULE].merit >= self.records[EXPERT_NETWORK].merit
        cdef double[ROWS] weights
        if self.latest is NULL:
            return found
        for row in range(self.latest.count + 1):  # the last row: none of them
            weights[row] = exp(self.latest.inputs[row][IN_RULE] if is_ruled
                               else self.latest.next_scores[row])
            total += weights[row]
        for row in range(self.latest.count):
            card = card_of(&self.t, self.latest.urls[row])
            if card is not NULL:
                found.append((self.names.url_of(card.stamp), weights[row] / total))
        return found

    def set_horizon(self, double horizon_s):
        """For what is settled from now on."""
        self.school.horizon_s = horizon_s

    def learn(self, int lessons_max):
        """Up to so many steps of the networks; gives how many there were."""
        cdef School *s = self.school
        cdef int given = 0
        with nogil:
            while given < lessons_max:
                if has_lesson(&s.next_answers):
                    give_lesson(s, False)
                elif has_lesson(&s.use_answers):
                    give_lesson(s, True)
                else:
                    break
                given += 1
        return given

    def followers(self, str url not None):
        cdef object slot = self.names.slots.get(url)
        cdef Followers *next
        cdef list found = []
        cdef int at
        if slot is None:
            return found
        next = &self.t.trails[<uint32_t> slot].next
        for at in range(FOLLOWERS):
            if card_of(&self.t, next.items[at].url) is not NULL:
                found.append((self.names.url_of(next.items[at].url), next.items[at].weight,
                              next.items[at].weight / next.total))
        found.sort(key=_second, reverse=True)
        return found

    def forget_client(self, uint64_t client):
        cdef object slot = self.client_slots.pop(client, None)
        if slot is None:
            return False
        # The place is the next to be taken, and says nothing of who had it.
        unlink_client(self.clients, slot)
        memset(&self.clients[<uint32_t> slot], 0, sizeof(Client))
        self.free_clients.append(slot)
        return True

    def forget_url(self, str url not None):
        return self.names.remove(&self.t, url)

    def urls(self):
        return list(self.names.slots)

    def report(self):
        """Of each expert: requests that came next, and how they were ranked."""
        cdef int at
        return {
            name: {
                "asked": self.asked,
                "first": self.records[at].first,
                "five": self.records[at].five,
                "ten": self.records[at].ten,
                "reciprocal": self.records[at].reciprocal,
            }
            for at, name in enumerate(EXPERTS)
        }

    cdef Client *find_client(self, uint64_t key, double now_s):
        """In a session that lasts, or in one that begins now. The longest silent makes room."""
        cdef object known = self.client_slots.get(key)
        cdef uint32_t slot
        cdef Client *who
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
        who = &self.clients[slot]
        if known is None or now_s - who.last_s > SESSION_GAP_S:
            memset(who, 0, sizeof(Client))
            who.key = key
            who.began = self.t.number
            who.last_s = who.window_s = now_s
            self.client_slots[key] = slot
        link_client(self.clients, slot)
        return who

    cdef void answer(self, Client *who, uint32_t url):
        """Tells the prediction that waits for this client what came, and judges the experts."""
        cdef School *s = self.school
        cdef Sample *one = &s.samples[who.sample]
        cdef int row = 0
        if who.sample_number == 0 or one.number != who.sample_number or one.next_row != UNKNOWN:
            return
        who.sample_number = 0
        while row < one.count and one.urls[row] != url:
            row += 1
        one.next_row = row
        self.asked += 1
        judge_experts(self.records, one)
        if who.sample != 2 * s.sample_count:
            await_lesson(&s.next_answers, who.sample)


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
        turn_weights(net)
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


cdef void keep_pace(Client *who, double now_s) noexcept:
    """Whoever asks faster than people do teaches nothing until the session is over."""
    if now_s - who.window_s >= PACE_WINDOW_S:
        who.window_s, who.window_count = now_s, 0
    who.window_count += 1
    if who.window_count > PACE_MAX:
        who.is_robot = True


cdef void unlink_client(Client *clients, uint32_t slot) noexcept:
    clients[clients[slot].older].newer = clients[slot].newer
    clients[clients[slot].newer].older = clients[slot].older


cdef void link_client(Client *clients, uint32_t slot) noexcept:
    """As the newest; slot 0 stands between the newest and the oldest."""
    clients[slot].older = clients[0].older
    clients[slot].newer = 0
    clients[clients[0].older].newer = slot
    clients[0].older = slot
