/*
 * Checks the struct layouts of libnghttp2, libngtcp2 and libnghttp3.
 *
 * zig/src declares these structs by hand and asserts the same values at the end of each file. A
 * library upgrade that changes a layout fails here instead of in production.
 *
 * libngtcp2 and libnghttp3 append fields to their versioned structs. The engine passes the version
 * that it declares, and the libraries access only that version's fields. For these structs, the
 * check is therefore where the last such field ends, and not the size.
 */
#include <nghttp2/nghttp2.h>
#include <nghttp3/nghttp3.h>
#include <ngtcp2/ngtcp2.h>
#include <ngtcp2/ngtcp2_crypto.h>

#define SIZE(type, bytes) _Static_assert(sizeof(type) == (bytes), "size of " #type)
#define OFFSET(type, field, bytes) \
    _Static_assert(offsetof(type, field) == (bytes), "offset of " #type "." #field)
#define VERSIONED(type, last, bytes) \
    _Static_assert(offsetof(type, last) + sizeof(((type *)0)->last) == (bytes), "end of " #type)

/* zig/src/net/small_block_allocator.zig */
#define MEMORY(type, data)  \
    SIZE(type, 40);         \
    OFFSET(type, data, 0);  \
    OFFSET(type, malloc, 8); \
    OFFSET(type, free, 16); \
    OFFSET(type, calloc, 24); \
    OFFSET(type, realloc, 32)
MEMORY(nghttp2_mem, mem_user_data);
MEMORY(nghttp3_mem, user_data);
MEMORY(ngtcp2_mem, user_data);

/* zig/src/http2/nghttp2.zig */
SIZE(nghttp2_nv, 40);
OFFSET(nghttp2_nv, valuelen, 24);
SIZE(nghttp2_frame_hd, 16);
OFFSET(nghttp2_frame_hd, flags, 13);
OFFSET(nghttp2_headers, cat, 56);
OFFSET(nghttp2_window_update, window_size_increment, 16);
OFFSET(nghttp2_rst_stream, error_code, 16);
SIZE(nghttp2_data_provider2, 16);

/* zig/src/http3/ngtcp2.zig */
SIZE(ngtcp2_cid, 32);
SIZE(ngtcp2_path, 40);
VERSIONED(ngtcp2_pkt_info, ecn, 1); /* Version 1 */
SIZE(ngtcp2_pkt_hd, 112);
SIZE(ngtcp2_version_cid, 40);
SIZE(ngtcp2_ccerr, 40);
VERSIONED(ngtcp2_settings, pmtud_probeslen, 184); /* Version 2 */
OFFSET(ngtcp2_settings, handshake_timeout, 112);
OFFSET(ngtcp2_settings, no_pmtud, 156);
VERSIONED(ngtcp2_transport_params, version_info_present, 337); /* Version 1 */
OFFSET(ngtcp2_transport_params, initial_max_data, 216);
OFFSET(ngtcp2_transport_params, stateless_reset_token, 294);
VERSIONED(ngtcp2_callbacks, tls_early_data_rejected, 320); /* Version 1 */
OFFSET(ngtcp2_callbacks, recv_stream_data, 64);
OFFSET(ngtcp2_callbacks, recv_tx_key, 304);
SIZE(ngtcp2_crypto_conn_ref, 16);
_Static_assert(NGTCP2_CRYPTO_MAX_RETRY_TOKENLEN2 == 90, "longest token");

/* zig/src/http3/nghttp3.zig */
SIZE(nghttp3_vec, 16);
SIZE(nghttp3_nv, 40);
VERSIONED(nghttp3_settings, h3_datagram, 34); /* Version 1 */
VERSIONED(nghttp3_callbacks, recv_settings, 120); /* Version 1 */
OFFSET(nghttp3_callbacks, recv_header, 40);
OFFSET(nghttp3_callbacks, shutdown, 104);
SIZE(nghttp3_data_reader, 8);
