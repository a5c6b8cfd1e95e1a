# Which finished responses tell where clients go next: a few of many records, picked without the interpreter.

cdef enum:
    CLIENT_PLACES = 1024

cdef enum Kind:
    VISIT, OF_ROBOT, NOT_OPEN, WITH_COOKIE, NOT_STORED, KIND_COUNT


def count_visits(bytes records not None, bint with_cookies):
    """How many nc_access records are a `visit`, and why the others are none."""
    cdef const nc_access *record = <const nc_access *>PyBytes_AS_STRING(records)
    cdef Py_ssize_t count = PyBytes_GET_SIZE(records) // sizeof(nc_access)
    cdef uint64_t counts[KIND_COUNT]
    cdef Py_ssize_t i
    memset(counts, 0, sizeof(counts))
    for i in range(count):
        counts[<int>judge_visit(&record[i], with_cookies)] += 1
    names = ("visit", "bot", "ineligible", "cookie", "not_stored")
    return {name: counts[i] for i, name in enumerate(names)}


def pick_visits(bytes records not None, uint64_t seed, uint64_t share, uint32_t client_count_max,
                bint with_cookies):
    """Those nc_access records that neuro.prefetch.sessionizer may look at, in their order.

    Taken are answers that came from a stored response, or whose response was stored (200, 304), to
    requests that the engine calls open.

    Args:
        seed: Says which clients are among the share; another one, other clients.
        share: Of all clients, in 1/2**32.
        client_count_max: Records of one client (or of a few that share a place) taken at most.
        with_cookies: Whether a cookie that may mean a person matters not.
    """
    cdef Py_ssize_t count = PyBytes_GET_SIZE(records) // sizeof(nc_access)
    cdef const nc_access *record = <const nc_access *>PyBytes_AS_STRING(records)
    cdef uint32_t taken[CLIENT_PLACES]
    cdef list picked = []
    cdef uint32_t place
    cdef Py_ssize_t i
    memset(taken, 0, sizeof(taken))
    for i in range(count):
        if judge_visit(&record[i], with_cookies) != VISIT:
            continue
        if (record[i].client_hash ^ seed) >> 32 >= share:
            continue
        place = record[i].client_hash % CLIENT_PLACES
        taken[place] += 1
        if taken[place] <= client_count_max:
            picked.append(PyBytes_FromStringAndSize(<const char *>&record[i], sizeof(nc_access)))
    return b"".join(picked)


cdef inline Kind judge_visit(const nc_access *record, bint with_cookies) noexcept nogil:
    if not record.flags & NC_ACCESS_OPEN:
        return OF_ROBOT if record.flags & NC_ACCESS_BOT else NOT_OPEN
    if record.flags & NC_ACCESS_COOKIE and not with_cookies:
        return WITH_COOKIE
    if record.object == 0 or (record.status != 200 and record.status != 304):
        return NOT_STORED
    if record.outcome == NC_OUTCOME_BYPASS or record.outcome == NC_OUTCOME_ERROR:
        return NOT_STORED
    return VISIT


# -- How often stored objects are asked for: counted from access records, without the interpreter.
#
# Owns a table of fixed size, so that hits at full speed cost Python nothing: it asks for the count of an object
# when that is about to expire. Never: what follows from a count (neuro/prefetch).

cdef enum:
    ASKED_PLACES = 65536
    ASKED_BUCKET = 8 # places where a handle may stand: two lines of the processor's cache
    ASKED_NEW_MAX = 512 # told at once; each costs the event loop some microseconds

cdef enum AskedState:
    ASKED_FREE, ASKED_SEEN, ASKED_FOLLOWED

ctypedef struct AskedPlace:
    nc_object object
    uint32_t count
    uint32_t state


cdef class AskedTable:
    cdef AskedPlace places[ASKED_PLACES]
    cdef nc_object fresh[ASKED_NEW_MAX]
    cdef uint32_t fresh_count
    cdef uint64_t requests, sent_bytes, misses

    def __cinit__(self):
        memset(self.places, 0, sizeof(self.places))
        self.fresh_count = 0
        self.requests = self.sent_bytes = self.misses = 0

    def count(self, bytes records not None):
        cdef Py_ssize_t number = PyBytes_GET_SIZE(records) // sizeof(nc_access)
        cdef const nc_access *record = <const nc_access *>PyBytes_AS_STRING(records)
        cdef AskedPlace *place
        cdef Py_ssize_t i
        for i in range(number):
            if record[i].object == 0 or record[i].flags & NC_ACCESS_HEAD:
                continue
            if record[i].outcome in (NC_OUTCOME_BYPASS, NC_OUTCOME_ERROR, NC_OUTCOME_OBJECT_API):
                continue
            self.requests += 1
            self.sent_bytes += record[i].body_bytes
            self.misses += record[i].outcome in (NC_OUTCOME_MISS, NC_OUTCOME_REVALIDATED)
            place = self.find(record[i].object)
            if place == NULL:
                place = self.enter(record[i].object)
            if place != NULL and place.count != 0xffffffff:
                place.count += 1

    def take_totals(self):
        totals = self.requests, self.sent_bytes, self.misses
        self.requests = self.sent_bytes = self.misses = 0
        return totals

    def take_new(self):
        cdef list found = [self.fresh[i] for i in range(self.fresh_count)]
        self.fresh_count = 0
        return found

    def follow(self, nc_object handle):
        cdef AskedPlace *place = self.find(handle)
        if place == NULL:
            place = self.enter(handle, False)
        if place == NULL:
            return False
        place.state = ASKED_FOLLOWED
        return True

    def take(self, nc_object handle):
        cdef AskedPlace *place = self.find(handle)
        if place == NULL:
            return 0
        count, place.count = place.count, 0
        return count

    def forget(self, nc_object handle):
        cdef AskedPlace *place = self.find(handle)
        if place != NULL:
            place.state = ASKED_SEEN

    cdef inline AskedPlace *bucket(self, nc_object handle) noexcept:
        # Handles are numbers of slots with a generation: neighbours differ in few bits.
        cdef uint64_t mixed = handle * <uint64_t>0x9e3779b97f4a7c15
        return &self.places[(mixed >> 32) % (ASKED_PLACES // ASKED_BUCKET) * ASKED_BUCKET]

    cdef AskedPlace *find(self, nc_object handle) noexcept:
        cdef AskedPlace *place = self.bucket(handle)
        cdef int i
        for i in range(ASKED_BUCKET):
            if place[i].object == handle and place[i].state != ASKED_FREE:
                return &place[i]
        return NULL

    cdef AskedPlace *enter(self, nc_object handle, bint is_told=True) noexcept:
        """A place for an object that has none: a free one, or that of the least wanted unfollowed."""
        cdef AskedPlace *place = self.bucket(handle)
        cdef AskedPlace *best = NULL
        cdef int i
        if is_told and self.fresh_count == ASKED_NEW_MAX:
            return NULL # seen again before long, if it matters
        for i in range(ASKED_BUCKET):
            if place[i].state == ASKED_FREE:
                best = &place[i]
                break
            if place[i].state == ASKED_SEEN and (best == NULL or place[i].count < best.count):
                best = &place[i]
        if best == NULL:
            return NULL
        best.object = handle
        best.count = 0
        best.state = ASKED_SEEN
        if is_told:
            self.fresh[self.fresh_count] = handle
            self.fresh_count += 1
        return best
