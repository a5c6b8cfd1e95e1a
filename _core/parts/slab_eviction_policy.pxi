# Conversion of eviction policy settings between dicts and nc_policy, and the trace simulator.

from libc.stdlib cimport calloc, free

cdef dict POLICY_NAMES = {0: "adaptive", 2: "s3-fifo", 3: "gdsf", 4: "lru"}  # By NC_POLICY_* id.
cdef dict POLICY_IDS = dict(zip(POLICY_NAMES.values(), POLICY_NAMES))
POLICIES = tuple(POLICY_IDS)


cdef int read_policy(object settings, nc_policy *out) except -1:
    """Fill `out` from a dict with "policy" and any nc_policy members, using defaults for the rest.
    """
    cdef dict given = dict(settings)
    name = given.pop("policy", POLICIES[0])
    if name not in POLICIES:
        raise InvalidArgument(f"unknown policy `{name}`: expected one of {', '.join(POLICIES)}")
    check_status(nc_policy_defaults(POLICY_IDS[name], out), "policy")
    cdef dict known = out[0]
    for field in given:
        if field not in known or field == "kind":
            raise InvalidArgument(f"unknown eviction policy setting `{field}`")
        if not isinstance(given[field], int) or not 0 <= given[field] < 1 << 32:
            raise InvalidArgument(f"eviction policy setting `{field}` is not a number in range")
    known.update(given)
    out[0] = known
    return 0


cdef dict show_policy(const nc_policy *policy):
    cdef dict shown = policy[0]
    return {"policy": POLICY_NAMES[shown.pop("kind")], **shown}


def policy_defaults(str policy not None):
    cdef nc_policy settings
    read_policy({"policy": policy}, &settings)
    return show_policy(&settings)


cdef class Simulator:
    cdef nc_simulator *pointer
    cdef uint32_t cache_count
    cdef bint is_running

    def __cinit__(self):
        self.pointer = NULL
        self.is_running = False

    def __init__(self, caches, *, uint64_t object_count):
        cdef nc_policy *policies
        cdef uint64_t *capacities
        cdef list given = list(caches)
        cdef nc_status status
        if self.pointer != NULL or not 0 < len(given) <= NC_SIMULATOR_CACHES_MAX:
            raise InvalidArgument(f"initialize once, with 1 to {NC_SIMULATOR_CACHES_MAX} caches")
        self.cache_count = len(given)
        policies = <nc_policy *>calloc(len(given), sizeof(nc_policy))
        capacities = <uint64_t *>calloc(len(given), sizeof(uint64_t))
        try:
            if policies == NULL or capacities == NULL:
                raise MemoryError("simulator")
            for i in range(len(given)):
                read_policy(given[i][0], &policies[i])
                capacities[i] = given[i][1]
            status = nc_simulator_create(
                policies, capacities, self.cache_count, object_count, &self.pointer)
            check_status(status, "create simulator")
        finally:
            free(policies)
            free(capacities)

    def __dealloc__(self):
        if self.pointer != NULL:
            nc_simulator_destroy(self.pointer)

    def change(self, uint32_t cache, settings):
        cdef nc_policy policy
        read_policy(settings, &policy)
        self.start()
        self.is_running = False
        check_status(nc_simulator_change(self.pointer, cache, &policy), "change policy")

    def holds(self, uint32_t cache, uint64_t hash, uint32_t now):
        self.start()
        self.is_running = False
        return nc_simulator_holds(self.pointer, cache, hash, now) != 0

    cdef int start(self) except -1:
        if self.pointer == NULL or self.is_running:
            raise WrongState("the simulator is running in another thread", operation="run")
        self.is_running = True
        return 0

    def run(self, const uint64_t[::1] hashes not None, const uint64_t[::1] sizes not None, *,
            const uint64_t[::1] times=None, const uint64_t[::1] ttls=None, uint64_t window=0):
        cdef uint64_t count = hashes.shape[0]
        cdef uint64_t windows = 1 if window == 0 else (count + window - 1) // window
        cdef uint64_t out_count = windows * self.cache_count
        cdef nc_simulator_stats *out
        cdef nc_status status
        if (<uint64_t>sizes.shape[0] != count
                or times is not None and <uint64_t>times.shape[0] != count
                or ttls is not None and <uint64_t>ttls.shape[0] != count):
            raise InvalidArgument("hashes, sizes, times and ttls must have the same length")
        if count == 0:
            return []
        self.start()
        cdef const uint64_t *time_data = &times[0] if times is not None else NULL
        cdef const uint64_t *ttl_data = &ttls[0] if ttls is not None else NULL
        out = <nc_simulator_stats *>calloc(out_count, sizeof(nc_simulator_stats))
        try:
            if out == NULL:
                raise MemoryError("simulator")
            with nogil:
                status = nc_simulator_run(self.pointer, &hashes[0], &sizes[0], time_data, ttl_data,
                                          count, window, out, out_count)
            check_status(status, "simulate")
            return [[out[at * self.cache_count + cache] for cache in range(self.cache_count)]
                    for at in range(windows)]
        finally:
            free(out)
            self.is_running = False
