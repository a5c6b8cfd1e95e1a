# Counts access records for refresh-ahead in C, because Python needs only a few of them.

from cpython.time cimport time as read_wall_s
from libc.stdlib cimport calloc, free

cdef enum:
    CLIENT_SLOTS = 1024


@cython.final
cdef class ClientQuota:
    cdef uint32_t taken[CLIENT_SLOTS]
    cdef uint32_t count_max

    def __cinit__(self, uint32_t count_max):
        memset(self.taken, 0, sizeof(self.taken))
        self.count_max = count_max

    cdef inline bint take(self, uint64_t client_hash) noexcept:
        # The lower half may name a connection; see NC_ACCESS_SPECULATIVE.
        cdef uint32_t *taken = &self.taken[(client_hash >> 32) % CLIENT_SLOTS]
        if taken[0] == self.count_max:
            return False
        taken[0] += 1
        return True


# -- Per-object request counts, computed from access records in C.
#
# The table has a size limit, so hits cost Python nothing. neuro/features/learning/actions reads an
# object's count when the object is about to expire.

cdef enum:
    BUCKET_SLOTS = 8 # slots per bucket: three cache lines
    FIRST_BUCKETS_MAX = 8192
    NEW_HANDLES_MAX = 4096 # new handles per batch; each costs the event loop about 10 microseconds

cdef enum CounterState:
    COUNTER_FREE, COUNTER_NEW, COUNTER_SEEN, COUNTER_TRACKED

ctypedef struct CounterSlot:
    nc_object object
    double requested_s
    uint32_t count
    uint32_t state


@cython.final
cdef class RequestCountTable:
    cdef CounterSlot *slots
    cdef size_t bucket_count, bucket_count_max, used_count
    cdef nc_object fresh[NEW_HANDLES_MAX]
    cdef uint32_t fresh_count
    cdef uint64_t requests, sent_bytes
    cdef public uint32_t requests_min
    cdef public size_t growth_slots_max

    def __cinit__(self, Py_ssize_t slot_count=65536):
        self.bucket_count = self.bucket_count_max = max(1, slot_count // BUCKET_SLOTS)
        self.slots = <CounterSlot *>calloc(self.bucket_count * BUCKET_SLOTS, sizeof(CounterSlot))
        if self.slots == NULL:
            raise MemoryError()
        while self.bucket_count > FIRST_BUCKETS_MAX:  # Untouched buckets use no memory.
            self.bucket_count //= 2
        self.fresh_count = 0
        self.requests_min, self.growth_slots_max = 1, slot_count
        self.requests = self.sent_bytes = 0

    def __dealloc__(self):
        free(self.slots)

    def count(self, bytes records not None, ClientQuota quota not None):
        cdef Py_ssize_t number = PyBytes_GET_SIZE(records) // sizeof(nc_access)
        cdef const nc_access *record = <const nc_access *>PyBytes_AS_STRING(records)
        cdef CounterSlot *slot
        cdef Py_ssize_t i
        for i in range(number):
            if record[i].flags & (NC_ACCESS_HEAD | NC_ACCESS_ABORTED):
                continue
            # A peer's response that is not copied has no object, but must refill the budgets.
            if record[i].object == 0 and record[i].outcome != NC_OUTCOME_MISS:
                continue
            if record[i].outcome in (NC_OUTCOME_BYPASS, NC_OUTCOME_ERROR, NC_OUTCOME_OBJECT_API):
                continue
            self.requests += 1
            self.sent_bytes += record[i].body_bytes
            if record[i].object != 0:
                slot = self.increase(record[i].object, 1, record[i].time_us / 1e6)
                if self.is_due(slot) and quota.take(record[i].client_hash):
                    self.report(slot)

    def add(self, nc_object handle, uint32_t count):
        cdef CounterSlot *slot = self.increase(handle, count, read_wall_s())
        if self.is_due(slot):
            self.report(slot)

    def report_now(self, nc_object handle):
        cdef CounterSlot *slot = self.find(handle)
        if slot != NULL and slot.state == COUNTER_NEW and self.fresh_count < NEW_HANDLES_MAX:
            self.report(slot)

    cdef CounterSlot *increase(self, nc_object handle, uint32_t count, double at_s) noexcept:
        cdef CounterSlot *slot = self.find(handle)
        if slot == NULL:
            slot = self.insert(handle)
        if slot != NULL:
            slot.count += min(count, <uint32_t>0xffffffff - slot.count)
            slot.requested_s = at_s
        return slot

    cdef inline bint is_due(self, const CounterSlot *slot) noexcept:
        return (slot != NULL and slot.state == COUNTER_NEW and slot.count >= self.requests_min
                and self.fresh_count < NEW_HANDLES_MAX)

    cdef inline void report(self, CounterSlot *slot) noexcept:
        slot.state = COUNTER_SEEN
        self.fresh[self.fresh_count] = slot.object
        self.fresh_count += 1

    def take_totals(self):
        totals = self.requests, self.sent_bytes
        self.requests = self.sent_bytes = 0
        return totals

    def take_new(self):
        cdef list found = [self.fresh[i] for i in range(self.fresh_count)]
        self.fresh_count = 0
        return found

    def track(self, nc_object handle):
        cdef CounterSlot *slot = self.find(handle)
        if slot == NULL:
            slot = self.insert(handle)
        if slot == NULL:
            return False
        slot.state = COUNTER_TRACKED
        return True

    def take(self, nc_object handle):
        cdef CounterSlot *slot = self.find(handle)
        if slot == NULL:
            return 0
        count, slot.count = slot.count, 0
        return count

    def get_requested_s(self, nc_object handle):
        cdef CounterSlot *slot = self.find(handle)
        return slot.requested_s if slot != NULL else 0.0

    def forget(self, nc_object handle):
        cdef CounterSlot *slot = self.find(handle)
        if slot != NULL:
            slot.state = COUNTER_NEW

    cdef inline CounterSlot *bucket(self, nc_object handle) noexcept:
        # A handle is a slot number and a generation, so adjacent handles differ in few bits.
        cdef uint64_t mixed = handle * <uint64_t>0x9e3779b97f4a7c15
        return &self.slots[(mixed >> 32) % self.bucket_count * BUCKET_SLOTS]

    cdef CounterSlot *find(self, nc_object handle) noexcept:
        cdef CounterSlot *slot = self.bucket(handle)
        cdef int i
        for i in range(BUCKET_SLOTS):
            if slot[i].object == handle and slot[i].state != COUNTER_FREE:
                return &slot[i]
        return NULL

    cdef void grow(self) noexcept:
        """Double the table in place. An object keeps its position within its old or new bucket."""
        cdef size_t i, count = self.bucket_count * BUCKET_SLOTS
        self.bucket_count *= 2
        for i in range(count):
            if self.bucket(self.slots[i].object) >= self.slots + count:
                self.slots[count + i] = self.slots[i]
                self.slots[i].state = COUNTER_FREE

    cdef CounterSlot *insert(self, nc_object handle) noexcept:
        """Insert an object into a free slot, or evict the least requested untracked one."""
        if (2 * self.used_count > self.bucket_count * BUCKET_SLOTS
                and self.bucket_count * BUCKET_SLOTS < self.growth_slots_max
                and 2 * self.bucket_count <= self.bucket_count_max):
            self.grow()
        cdef CounterSlot *slot = self.bucket(handle)
        cdef CounterSlot *best = NULL
        cdef int i
        for i in range(BUCKET_SLOTS):
            if slot[i].state == COUNTER_FREE:
                best = &slot[i]
                self.used_count += 1
                break
            if slot[i].state == COUNTER_TRACKED:
                continue
            # Without aging, removed objects would leave new ones no time to reach the minimum.
            if self.requests_min > 1 and slot[i].count > 0:
                slot[i].count -= 1 + slot[i].count // 8
            if best == NULL or slot[i].count < best.count:
                best = &slot[i]
        if best == NULL:
            return NULL
        best.object = handle
        best.count = 0
        best.requested_s = 0
        best.state = COUNTER_NEW
        return best
