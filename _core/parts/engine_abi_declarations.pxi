# Declarations of the engine's C ABI (zig/include/neurocache.h). Nothing is linked: the functions
# are called through a table.

cdef extern from "neurocache.h" nogil:
    enum:
        NC_EVENT_REQUEST, NC_EVENT_BODY, NC_EVENT_WRITABLE, NC_EVENT_CLOSED
        NC_EVENT_FETCH, NC_EVENT_REPORT
        NC_EVENT_LAST, NC_EVENT_OBJECT_API, NC_EVENT_HAS_BODY
        NC_EVENT_PEER_LOOPBACK, NC_EVENT_RELAYED
        NC_EVENT_FROM_NODE
        NC_SCHEME_HTTPS
        NC_OUTCOME_HIT, NC_OUTCOME_MISS, NC_OUTCOME_REVALIDATED, NC_OUTCOME_STALE
        NC_OUTCOME_COLLAPSED, NC_OUTCOME_BYPASS, NC_OUTCOME_ERROR, NC_OUTCOME_OBJECT_API
        NC_OUTCOME_PREFETCHED, NC_OUTCOME_COUNT
        NC_DURATION_BUCKETS, NC_WRITE_HIGH_BYTES, NC_RESPONSE_CLOSE, NC_RESPONSE_MORE
        NC_ACCESS_HEAD, NC_ACCESS_OPEN, NC_ACCESS_COOKIE, NC_ACCESS_BOT, NC_ACCESS_ABORTED

    ctypedef struct nc_engine:
        pass
    ctypedef uint64_t nc_request

    ctypedef struct nc_engine_options:
        uint32_t thread_count, connections_max, requests_in_flight_max
        uint32_t request_line_bytes_max, header_bytes_max, field_count_max
        uint32_t header_timeout_ms, idle_timeout_ms, body_timeout_ms, send_timeout_ms
        uint32_t access_ring_count, access_text_bytes, client_bytes_per_s_min, proxy_protocol
        uint32_t alt_svc_port
        uint32_t http3
        uint64_t buffer_bytes_max
        uint64_t socket_bytes_max
        const char *spill_directory
        uint64_t spill_bytes_max, spill_body_bytes_max, spill_files_max, spill_free_bytes_min

    ctypedef struct nc_header:
        uint32_t name_offset, name_length, value_offset, value_length

    ctypedef struct nc_event:
        nc_request request
        const uint8_t *data
        const nc_header *headers
        uint64_t data_length, content_length, serial
        uint32_t header_count, method_offset, method_length, target_offset, target_length
        uint32_t authority_offset, authority_length, key_offset, key_length
        uint16_t kind, flags
        int16_t status
        uint8_t minor_version, peer_family
        uint8_t peer_address[16]
        uint16_t peer_port
        uint8_t scheme, client_family
        uint8_t client_address[16]
        uint64_t fetch, payload_length
        const uint8_t *payload

    ctypedef struct nc_response:
        const uint8_t *headers
        nc_object object
        uint64_t offset, length
        uint32_t headers_length
        uint16_t status
        uint8_t outcome, flags

    ctypedef struct nc_access:
        uint64_t time_us, client_hash, body_bytes
        nc_object object
        uint64_t hash[2]
        uint32_t duration_us
        uint16_t status
        uint8_t outcome, flags

    ctypedef struct nc_engine_stats:
        uint64_t connections_accepted, connections_open, connections_refused, requests
        uint64_t hits_native, hits_not_modified, hits_partial, slow_path, shed
        uint64_t bytes_received, bytes_sent
        uint64_t rejected_400, rejected_408, rejected_414, rejected_431, rejected_501, rejected_505
        uint64_t auth_allowed, auth_denied, auth_errors
        uint64_t challenges_issued, challenge_passes_accepted, challenge_passes_rejected
        uint64_t buffer_bytes, buffer_pressure, buffer_drops, requests_aborted
        uint64_t tunnels_open, tunnels_joined, tunnels_dropped, spill_bytes, spill_errors
        uint64_t timeouts_idle, timeouts_send, timeouts_body, access_recorded, access_dropped
        uint64_t text_dropped
        uint64_t requests_in_flight
        uint64_t outcomes[9]
        uint64_t status_class[6]
        uint64_t hit_duration[24]
        uint64_t hit_duration_sum_us
        uint64_t other_duration[24]
        uint64_t other_duration_sum_us

    ctypedef struct nc_site_counts:
        pass

    ctypedef struct nc_origin:
        pass
    ctypedef uint64_t nc_fetch

    ctypedef struct nc_origin_options:
        uint32_t connections_max, idle_max, retries_max, head_bytes_max, field_count_max
        uint32_t first_byte_ms, between_bytes_ms, idle_ms, total_ms, life_ms, fresh_ms, is_lenient
        uint32_t connect_ms, is_tls, is_peer, has_configured_limit

    ctypedef struct nc_origin_stats:
        uint64_t bucket_fallbacks, bucket_rejections
        uint64_t connections_open, connections_idle, connects, reused, retries, unsolicited
        uint64_t retries_refused, failovers, breaker_opens
        uint64_t bytes_sent, bytes_received
        # The Cython names become dictionary keys.
        uint64_t taken_from_clients "connections_preempted"
        uint64_t miss_requests, background_requests, client_responses
        uint64_t first_byte_sum_us
        uint64_t status_class[6]
        uint64_t first_byte[27]

    enum:
        NC_MEMBERS_MAX
        NC_ATTEMPT_CANCELLED

    ctypedef struct nc_origin_set:
        pass
    ctypedef struct nc_origin_set_options:
        uint32_t retries_max, retry_budget_percent, breaker_failures, breaker_open_ms
        uint8_t method
        uint8_t is_failure_status[600]

    ctypedef struct nc_member_options:
        nc_origin *origin
        const char *url
        const char *authority
        uint32_t weight
        uint8_t tier, keeps_host, is_shield

    ctypedef struct nc_member_state:
        uint64_t until_ms
        uint32_t failure_count
        uint32_t backoff
        uint32_t trip_count
        uint8_t breaker, allows_request

    ctypedef struct Api "nc_engine_api":
        nc_status (*create)(
            nc_slab *, const nc_engine_options *, nc_engine **, int32_t *) noexcept nogil
        nc_status (*start)(nc_engine *, int32_t *) noexcept nogil
        uint32_t (*port)(const nc_engine *) noexcept nogil
        int32_t (*event_fd)(const nc_engine *) noexcept nogil
        nc_status (*drain)(nc_engine *) noexcept nogil
        uint32_t (*list_listeners)(const nc_engine *, int32_t *, uint32_t) noexcept nogil
        nc_status (*pause)(nc_engine *) noexcept nogil
        nc_status (*resume)(nc_engine *) noexcept nogil
        int32_t (*open_http3)(nc_engine *) noexcept nogil
        nc_status (*close_http3)(nc_engine *) noexcept nogil
        void (*end_tunnels)(nc_engine *) noexcept nogil
        int32_t (*probe_threads)(nc_engine *, uint32_t) noexcept nogil
        nc_status (*stop)(nc_engine *) noexcept nogil
        void (*destroy)(nc_engine *) noexcept nogil
        uint32_t (*poll)(nc_engine *, nc_event **, uint32_t) noexcept nogil
        void (*event_free)(nc_engine *, nc_event *) noexcept nogil
        nc_status (*read)(nc_engine *, nc_request, uint64_t) noexcept nogil
        nc_status (*respond)(nc_engine *, nc_request, const nc_response *) noexcept nogil
        nc_status (*write)(nc_engine *, nc_request, const uint8_t *, uint64_t) noexcept nogil
        nc_status (*finish)(nc_engine *, nc_request) noexcept nogil
        nc_status (*abort)(nc_engine *, nc_request) noexcept nogil
        uint32_t (*poll_access)(nc_engine *, nc_access *, uint32_t) noexcept nogil
        void (*read_stats)(nc_engine *, nc_engine_stats *) noexcept nogil
        uint64_t (*poll_access_tail)(nc_engine *, uint8_t *, uint64_t) noexcept nogil
        uint64_t (*poll_history)(nc_engine *, uint32_t, uint8_t *, uint64_t) noexcept nogil
        nc_status (*set_sites)(nc_engine *, const uint8_t *, uint64_t) noexcept nogil
        nc_status (*sites_settled)(nc_engine *) noexcept nogil
        nc_status (*write_object)(
            nc_engine *, nc_request, nc_object, uint64_t, uint64_t) noexcept nogil
        void (*defer_wakes)(nc_engine *, uint8_t) noexcept nogil
        void (*wake)(nc_engine *) noexcept nogil
        nc_status (*listen)(
            nc_engine *, const char *, uint32_t, const int32_t *, uint32_t, int32_t *) noexcept nogil
        nc_origin *(*origin_create)(nc_engine *, const nc_origin_options *) noexcept nogil
        nc_status (*origin_secure)(
            nc_origin *, const char *, const char *, const char *, const char *) noexcept nogil
        uint32_t (*origin_allow)(nc_origin *, uint32_t, uint8_t) noexcept nogil
        void (*origin_close)(nc_engine *, nc_origin *) noexcept nogil
        nc_status (*origin_use_bucket)(nc_origin *, const uint8_t *, uint64_t) noexcept nogil
        void (*origin_read_stats)(const nc_origin *, nc_origin_stats *) noexcept nogil
        nc_origin_set *(*origin_set_create)(
            nc_engine *, const nc_origin_set_options *, const nc_member_options *, uint32_t
        ) noexcept nogil
        void (*member_set_health)(
            nc_origin_set *, uint32_t, uint8_t, uint64_t) noexcept nogil
        void (*member_read_state)(
            nc_origin_set *, uint32_t, uint64_t, nc_member_state *) noexcept nogil
        void (*member_restore_breaker)(
            nc_origin_set *, uint32_t, uint32_t, uint32_t, uint64_t, uint64_t) noexcept nogil
        void (*origin_set_limit)(nc_origin *, uint32_t, uint8_t) noexcept nogil
        void (*origin_share_load)(nc_origin *, const nc_origin *) noexcept nogil
        uint32_t (*member_take_unreported)(
            nc_origin_set *, uint32_t, uint8_t) noexcept nogil
        void (*origin_publish)(nc_origin *, const char *, uint64_t, uint64_t) noexcept nogil
        nc_status (*fetch_command)(
            nc_engine *, nc_fetch, uint32_t, uint64_t, void *, const uint8_t *, uint64_t) noexcept nogil
        void (*read_site_counts)(nc_engine *, nc_site_counts *, uint32_t) noexcept nogil
