# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, binding=True
"""Object directory of the replicated state: which nodes hold each object.

An entry takes 80 bytes, plus 4 to 8 bytes of index. Entries are split into 1,024 shards by key
prefix, so neither growth nor a snapshot causes a long pause. Nodes are identified by slots 0 to
127. The same calls in the same order produce the same bytes, even after a restore.

Snapshots are copy-on-write: a shard is copied if it changes before the snapshot has yielded it.

Entry layout, with little-endian integers:

    key            16 bytes, uniformly distributed
    content hash   32 bytes
    slots          16 bytes, one bit per node
    size            8 bytes
    expires         4 bytes
    access count    4 bytes
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc, realloc
from libc.string cimport memcmp, memcpy, memset

import weakref

cdef extern from *:
    """
    _Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "entries are stored little-endian");
    """

cdef enum:
    KEY = 16
    HASH = 32
    ANNOUNCEMENT = 60  # key, hash, size, expires
    COUNTED = 20  # key, count
    SHARDS = 1024
    INDEX_MIN = 8
    KEY_COUNTERS = 4194304  # NC_DIRECTORY_COUNTER_COUNT

SHARD_COUNT = SHARDS
SLOT_COUNT = 128


cdef packed struct Entry:
    uint8_t key[16]
    uint8_t content[32]
    uint64_t slots[2]
    uint64_t size_bytes
    uint32_t expires
    uint32_t count

ENTRY_BYTES = sizeof(Entry)


cdef struct Shard:
    Entry *entries
    uint32_t *index  # position + 1; 0: empty
    uint32_t count
    uint32_t capacity
    uint32_t mask


# Counting filter over the keys of all tables in this process. Engine threads cannot read the
# tables, so they rely on a 0 to mean that no node holds a key (zig/src/fetch/lookup.zig).
cdef uint8_t key_counters[KEY_COUNTERS]
KEY_COUNTERS_ADDRESS = <size_t> key_counters


cdef inline void count_key(const uint8_t *key, int change) noexcept nogil:
    cdef uint32_t counter
    memcpy(&counter, key + 4, 4)
    if key_counters[counter % KEY_COUNTERS] != 255:  # a saturated counter never changes
        key_counters[counter % KEY_COUNTERS] += change


cdef inline uint32_t shard_of(const uint8_t *key) noexcept nogil:
    return (<uint32_t> key[0] << 2) | (key[1] >> 6)


cdef inline uint64_t spread(const uint8_t *key) noexcept nogil:
    cdef uint64_t value
    memcpy(&value, key + 8, 8)
    return value


cdef uint32_t position_of(const Shard *shard, const uint8_t *key) noexcept nogil:
    """Return the index position of a key, or of the empty slot for it. The index must exist."""
    cdef uint32_t at = <uint32_t> (spread(key) & shard.mask)
    while shard.index[at] != 0 and memcmp(shard.entries[shard.index[at] - 1].key, key, KEY) != 0:
        at = (at + 1) & shard.mask
    return at


cdef Entry *find_in(const Shard *shard, const uint8_t *key) noexcept nogil:
    cdef uint32_t at
    if shard.mask == 0:
        return NULL
    at = shard.index[position_of(shard, key)]
    return &shard.entries[at - 1] if at != 0 else NULL


cdef int reserve_entry(Shard *shard) except -1:
    """Reserve space for one more entry, keeping the index at most 75% full."""
    cdef uint32_t capacity, mask, position
    cdef Entry *entries
    cdef uint32_t *index
    if shard.count == shard.capacity:
        capacity = shard.capacity + (shard.capacity >> 3) + 8
        entries = <Entry *> realloc(shard.entries, capacity * sizeof(Entry))
        if entries is NULL:
            raise MemoryError
        shard.entries, shard.capacity = entries, capacity
    if shard.mask == 0 or (shard.count + 1) * 4 > (shard.mask + 1) * 3:
        mask = INDEX_MIN - 1 if shard.mask == 0 else shard.mask * 2 + 1
        index = <uint32_t *> calloc(mask + 1, sizeof(uint32_t))
        if index is NULL:
            raise MemoryError
        free(shard.index)
        shard.index, shard.mask = index, mask
        for position in range(shard.count):
            index[position_of(shard, shard.entries[position].key)] = position + 1
    return 0


cdef void remove_at(Shard *shard, uint32_t position) noexcept nogil:
    """Remove an entry by swapping in the last one, with backward-shift deletion in the index."""
    cdef uint32_t mask = shard.mask
    cdef uint32_t hole = position_of(shard, shard.entries[position].key)
    cdef uint32_t at = hole
    cdef uint32_t home, last
    count_key(shard.entries[position].key, -1)
    while True:
        at = (at + 1) & mask
        if shard.index[at] == 0:
            break
        home = <uint32_t> (spread(shard.entries[shard.index[at] - 1].key) & mask)
        # Move it into the hole, unless the hole precedes its home position.
        if ((at - home) & mask) >= ((at - hole) & mask):
            shard.index[hole] = shard.index[at]
            hole = at
    shard.index[hole] = 0
    last = shard.count - 1
    if position != last:
        at = position_of(shard, shard.entries[last].key)
        shard.entries[position] = shard.entries[last]
        shard.index[at] = position + 1
    shard.count = last


cdef bytes bytes_of_shard(const Shard *shard):
    """Serialize a shard as a 4-byte count followed by the entries."""
    cdef Py_ssize_t size = shard.count * sizeof(Entry)
    cdef bytes made = PyBytes_FromStringAndSize(NULL, 4 + size)
    cdef char *to = PyBytes_AS_STRING(made)
    memcpy(to, &shard.count, 4)
    if size:
        memcpy(to + 4, shard.entries, size)
    return made


cdef class FrozenTable:
    """A copy-on-write snapshot of a table, which yields one serialized shard at a time."""

    cdef object __weakref__
    cdef MetadataTable table
    cdef list copies
    cdef uint32_t following

    def __cinit__(self, MetadataTable table not None):
        self.table = table
        self.copies = [None] * SHARDS
        self.following = 0

    def __iter__(self):
        return self

    def __next__(self):
        cdef uint32_t number = self.following
        if number == SHARDS:
            raise StopIteration
        self.following = number + 1
        copy = self.copies[number]
        self.copies[number] = None
        return copy if copy is not None else bytes_of_shard(&self.table.shards[number])

    cdef keep(self, uint32_t number):
        if number >= self.following and self.copies[number] is None:
            self.copies[number] = bytes_of_shard(&self.table.shards[number])


cdef class MetadataTable:
    """A packed hash table from key digests to node slots. All calls require the GIL."""

    cdef Shard *shards
    cdef uint64_t live[2]
    cdef readonly Py_ssize_t count_max
    cdef readonly Py_ssize_t count
    cdef list frozen

    def __cinit__(self, Py_ssize_t count_max):
        self.shards = <Shard *> calloc(SHARDS, sizeof(Shard))
        if self.shards is NULL:
            raise MemoryError
        self.live[0] = self.live[1] = 0
        self.count_max = count_max
        self.count = 0
        self.frozen = []

    def __dealloc__(self):
        cdef Py_ssize_t number
        cdef uint32_t position
        if self.shards is NULL:
            return
        for number in range(SHARDS):
            for position in range(self.shards[number].count):
                count_key(self.shards[number].entries[position].key, -1)
            free(self.shards[number].entries)
            free(self.shards[number].index)
        free(self.shards)

    def __len__(self):
        return self.count

    @property
    def memory_bytes(self):
        """The memory allocated by the table, in bytes."""
        cdef Py_ssize_t number
        cdef uint64_t total = SHARDS * sizeof(Shard)
        for number in range(SHARDS):
            total += self.shards[number].capacity * sizeof(Entry)
            if self.shards[number].mask:
                total += (<uint64_t> self.shards[number].mask + 1) * sizeof(uint32_t)
        return total

    def set_live(self, mask):
        """Set the bitmask of live node slots. Lookups ignore all other slots."""
        self.live[0] = <uint64_t> (mask & 0xFFFFFFFFFFFFFFFF)
        self.live[1] = <uint64_t> (mask >> 64)

    cdef touch(self, uint32_t number):
        """Copy a shard that is about to change into the snapshots that still need it."""
        cdef list kept = []
        for reference in self.frozen:
            snapshot = reference()
            if snapshot is not None and (<FrozenTable> snapshot).following < SHARDS:
                (<FrozenTable> snapshot).keep(number)
                kept.append(reference)
        self.frozen = kept

    def announce(self, int slot, bytes holdings not None):
        """Record that a node holds objects, and return how many did not fit in the table.

        Each packed record is a key, content hash, size and expiry. A new content hash replaces the
        key's entry, dropping its other holders and resetting its access count.
        """
        cdef const uint8_t *at = <const uint8_t *> PyBytes_AS_STRING(holdings)
        cdef Py_ssize_t total = PyBytes_GET_SIZE(holdings) // ANNOUNCEMENT
        cdef Py_ssize_t rejected = 0
        cdef Py_ssize_t i
        cdef Shard *shard
        cdef Entry *entry
        if not 0 <= slot < 128:
            raise ValueError("no such slot")
        for i in range(total):
            shard = &self.shards[shard_of(at)]
            if self.frozen:
                self.touch(shard_of(at))
            entry = find_in(shard, at)
            if entry is NULL:
                if self.count >= self.count_max:
                    rejected += 1
                    at += ANNOUNCEMENT
                    continue
                reserve_entry(shard)
                entry = &shard.entries[shard.count]
                memset(entry, 0, sizeof(Entry))
                memcpy(entry.key, at, KEY + HASH)
                count_key(at, 1)
                shard.index[position_of(shard, at)] = shard.count + 1
                shard.count += 1
                self.count += 1
            elif memcmp(entry.content, at + KEY, HASH) != 0:
                memcpy(entry.content, at + KEY, HASH)
                entry.slots[0] = entry.slots[1] = 0
                entry.count = 0
            memcpy(&entry.size_bytes, at + KEY + HASH, 8)
            memcpy(&entry.expires, at + KEY + HASH + 8, 4)
            entry.slots[slot >> 6] |= <uint64_t> 1 << (slot & 63)
            at += ANNOUNCEMENT
        return rejected

    def withdraw(self, int slot, bytes keys not None):
        """Record that a node no longer holds the given packed keys."""
        cdef const uint8_t *at = <const uint8_t *> PyBytes_AS_STRING(keys)
        cdef Py_ssize_t i
        cdef Shard *shard
        cdef Entry *entry
        if not 0 <= slot < 128:
            raise ValueError("no such slot")
        for i in range(PyBytes_GET_SIZE(keys) // KEY):
            shard = &self.shards[shard_of(at)]
            entry = find_in(shard, at)
            if entry is not NULL:
                if self.frozen:
                    self.touch(shard_of(at))
                entry.slots[slot >> 6] &= ~(<uint64_t> 1 << (slot & 63))
                if not entry.slots[0] | entry.slots[1]:
                    remove_at(shard, <uint32_t> (entry - shard.entries))
                    self.count -= 1
            at += KEY

    def count_accesses(self, bytes counted not None):
        """Add packed (key, count) records to the access counts of known keys."""
        cdef const uint8_t *at = <const uint8_t *> PyBytes_AS_STRING(counted)
        cdef Py_ssize_t i
        cdef uint32_t more
        cdef Entry *entry
        for i in range(PyBytes_GET_SIZE(counted) // COUNTED):
            entry = find_in(&self.shards[shard_of(at)], at)
            if entry is not NULL:
                if self.frozen:
                    self.touch(shard_of(at))
                memcpy(&more, at + KEY, 4)
                entry.count = entry.count + more if more <= 0xFFFFFFFF - entry.count else 0xFFFFFFFF
            at += COUNTED

    def find(self, bytes key not None):
        """Return (content hash, size, expiry, access count, sorted live slots), or None."""
        cdef Entry *entry
        cdef uint64_t word
        cdef int half, bit
        cdef list slots
        if PyBytes_GET_SIZE(key) != KEY:
            return None
        cdef const uint8_t *wanted = <const uint8_t *> PyBytes_AS_STRING(key)
        entry = find_in(&self.shards[shard_of(wanted)], wanted)
        if entry is NULL or not (entry.slots[0] & self.live[0]) | (entry.slots[1] & self.live[1]):
            return None
        slots = []
        for half in range(2):
            word = entry.slots[half] & self.live[half]
            for bit in range(64):
                if word >> bit & 1:
                    slots.append(64 * half + bit)
        content = PyBytes_FromStringAndSize(<const char *> entry.content, HASH)
        return content, entry.size_bytes, entry.expires, entry.count, slots

    def sweep(self, uint32_t first, Py_ssize_t entry_count, mask):
        """Clear the slots in `mask` from shard `first` on, until `entry_count` entries are visited.

        Entries without a holder are removed. Returns the number of shards processed, at least one.
        """
        cdef uint64_t low = <uint64_t> (mask & 0xFFFFFFFFFFFFFFFF)
        cdef uint64_t high = <uint64_t> (mask >> 64)
        cdef uint32_t at, position
        cdef Shard *shard
        cdef Entry *entry
        cdef Py_ssize_t seen = 0
        at = first
        while at < SHARDS and (at == first or seen < entry_count):
            shard = &self.shards[at]
            seen += shard.count
            if self.frozen and shard.count:
                self.touch(at)
            position = shard.count
            while position:
                position -= 1
                entry = &shard.entries[position]
                entry.slots[0] &= ~low
                entry.slots[1] &= ~high
                if not entry.slots[0] | entry.slots[1]:
                    remove_at(shard, position)
                    self.count -= 1
            at += 1
        return at - first

    def freeze(self):
        """Return a snapshot of SHARD_COUNT pieces, which any thread may consume."""
        snapshot = FrozenTable(self)
        self.frozen.append(weakref.ref(snapshot))
        return snapshot

    def load_shard(self, uint32_t number, bytes piece not None):
        """Load an empty shard from one piece of a snapshot.

        Raises:
            ValueError: The piece is malformed.
        """
        cdef uint32_t total = 0
        cdef uint32_t i
        cdef Shard *shard
        cdef const Entry *given
        if number >= SHARDS or PyBytes_GET_SIZE(piece) < 4:
            raise ValueError("malformed metadata shard")
        memcpy(&total, PyBytes_AS_STRING(piece), 4)
        shard = &self.shards[number]
        if shard.count or <Py_ssize_t> (4 + total * sizeof(Entry)) != PyBytes_GET_SIZE(piece):
            raise ValueError("malformed metadata shard")
        given = <const Entry *> (PyBytes_AS_STRING(piece) + 4)
        for i in range(total):
            if shard_of(given[i].key) != number or find_in(shard, given[i].key) is not NULL:
                raise ValueError("duplicate key, or key from a different shard")
            reserve_entry(shard)
            shard.entries[shard.count] = given[i]
            count_key(given[i].key, 1)
            shard.index[position_of(shard, given[i].key)] = shard.count + 1
            shard.count += 1
            self.count += 1
