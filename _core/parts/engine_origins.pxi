# The engine's origins and origin sets.


cdef const char *text_or_null(bytes text):
    return NULL if text is None else PyBytes_AS_STRING(text)


@cython.no_gc_clear
cdef class Origin:
    """The engine's connection pool for an origin or peer. `options` fill nc_origin_options."""

    cdef Engine engine
    cdef nc_origin *pointer

    def __init__(self, Engine engine not None, **options):
        cdef nc_origin_options known = options
        self.pointer = api.origin_create(engine.pointer, &known)
        if self.pointer == NULL:
            raise MemoryError
        self.engine = engine

    @property
    def number(self):
        """The ID that identifies this origin in events and templates."""
        return <size_t>self.pointer

    def share_load(self, Origin other not None):
        """Make the load balancer count the requests of both together. Call before any request."""
        api.origin_share_load(self.pointer, other.pointer)

    def secure(self, bytes ca_file, bytes certificate, bytes key, bytes name):
        """Set the paths of the PEM files for new handshakes. Returns False if one is unusable."""
        return NC_OK == api.origin_secure(
            self.pointer, text_or_null(ca_file), text_or_null(certificate), text_or_null(key),
            text_or_null(name))

    def publish(self, bytes addresses not None, ttl_ms):
        """Set the addresses for new connections. If `ttl_ms` is None, they never expire."""
        cdef uint64_t known_ms = <uint64_t>-1
        if ttl_ms is not None:
            known_ms = ttl_ms
        api.origin_publish(self.pointer, addresses, len(addresses), known_ms)

    def set_limit(self, uint32_t connections_max, bint is_configured):
        """Change the connection limit. Slots that are in use are not revoked."""
        api.origin_set_limit(self.pointer, connections_max, is_configured)

    def allow(self, uint32_t count, bint is_scarce):
        """Set the quota of direct connection slots to `count`, and return the number in use."""
        return api.origin_allow(self.pointer, count, is_scarce)

    def use_bucket(self, bytes bucket not None):
        """Make the origin an S3 bucket, or update it. The argument is an encoded `Bucket`."""
        check_status(api.origin_use_bucket(self.pointer, bucket, len(bucket)), "setting the bucket")

    def close(self):
        """Close idle connections and stop pooling."""
        api.origin_close(self.engine.pointer, self.pointer)

    def stats(self):
        """Return the counters of nc_origin_stats, cumulative since the start."""
        cdef nc_origin_stats stats
        api.origin_read_stats(self.pointer, &stats)
        return stats


cdef class OriginSet:
    """The engine's load balancer, circuit breakers and retry budget for some origins.

    Each member is an Origin with its OriginMember settings. The other arguments fill
    nc_origin_set_options.
    """

    cdef Engine engine
    cdef nc_origin_set *pointer
    cdef uint32_t count

    def __init__(self, Engine engine not None, list members not None, *, breaker_failures,
                 breaker_open_ms, method=0, retries_max=0, retry_budget_percent=0,
                 failure_statuses=()):
        cdef nc_origin_set_options options
        cdef nc_member_options[NC_MEMBERS_MAX] rows
        cdef size_t index
        if len(members) > NC_MEMBERS_MAX:
            raise ValueError(f"too many origins: {len(members)}, at most {NC_MEMBERS_MAX}")
        options.breaker_failures, options.breaker_open_ms = breaker_failures, breaker_open_ms
        options.retries_max, options.retry_budget_percent = retries_max, retry_budget_percent
        options.method = method
        for index in range(sizeof(options.is_failure_status)):
            options.is_failure_status[index] = index in failure_statuses
        texts = [(each.origin.url.encode(), each.origin.authority) for _, each in members]
        for index, (origin, settings) in enumerate(members):
            rows[index] = nc_member_options(
                (<Origin?>origin).pointer, text_or_null(texts[index][0]),
                text_or_null(texts[index][1]), settings.weight, settings.tier,
                settings.keeps_host, settings.is_shield)
        self.engine, self.count = engine, len(members)
        self.pointer = api.origin_set_create(engine.pointer, &options, rows, self.count)
        if self.pointer == NULL:
            raise MemoryError

    cdef int check(self, uint32_t index) except -1:
        if index >= self.count:
            raise IndexError(index)
        return index

    @property
    def number(self):
        """The ID that identifies this set in events and site tables."""
        return <size_t>self.pointer

    def set_health(self, uint32_t index, uint8_t health, uint64_t now_ms):
        """Publish the NC_HEALTH_* of a member."""
        api.member_set_health(self.pointer, self.check(index), health, now_ms)

    def read_state(self, uint32_t index, uint64_t now_ms):
        """Return the nc_member_state of a member."""
        cdef nc_member_state state
        api.member_read_state(self.pointer, self.check(index), now_ms, &state)
        return state

    def restore_breaker(self, uint32_t index, uint32_t failure_count, uint32_t backoff,
                        uint64_t wait_ms, uint64_t now_ms):
        """Continue from the state of an earlier circuit breaker."""
        api.member_restore_breaker(
            self.pointer, self.check(index), failure_count, backoff, wait_ms, now_ms)

    def take_unreported(self, uint32_t index, uint8_t outcome):
        """Return the number of failures that a RETRIED event stands for."""
        return api.member_take_unreported(self.pointer, self.check(index), outcome)
