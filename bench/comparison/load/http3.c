/* HTTP/3 over QUIC, with nghttp3 and ngtcp2. It does not use 0-RTT, which Debian's nginx lacks. */
#include "load.h"
#include <netinet/udp.h>
#include <nghttp3/nghttp3.h>
#include <ngtcp2/ngtcp2_crypto.h>
#include <ngtcp2/ngtcp2_crypto_boringssl.h>
#include <openssl/rand.h>

/* The payload is that of an IPv4 packet of 1,500 bytes. */
enum { PAYLOAD_BYTES_MAX = 1472, SOCKET_BYTES = 1 << 20, QPACK_BYTES = 1 << 16, ID_BYTES = 8 };

typedef struct {
    visitor *visitor;
    ngtcp2_conn *quic;
    nghttp3_conn *http;
    ngtcp2_crypto_conn_ref reference;
    ngtcp2_path_storage addresses;
    bool is_ready;
} connection;

static ngtcp2_tstamp now_ns(void) { return now_s() * 1e9; }

/* Callbacks of nghttp3. */

static int extend_windows(nghttp3_conn *http, int64_t id, size_t bytes, void *user, void *stream) {
    connection *self = user;
    ngtcp2_conn_extend_max_offset(self->quic, bytes);
    return ngtcp2_conn_extend_max_stream_offset(self->quic, id, bytes);
}

static int pass_header(nghttp3_conn *http, int64_t id, int32_t token, nghttp3_rcbuf *name,
                       nghttp3_rcbuf *value, uint8_t flags, void *user, void *stream) {
    on_header(stream, (char *)nghttp3_rcbuf_get_buf(name).base,
              (char *)nghttp3_rcbuf_get_buf(value).base);
    return 0;
}

static int pass_body(nghttp3_conn *http, int64_t id, const uint8_t *data, size_t bytes, void *user,
                     void *stream) {
    on_body(stream, data, bytes);
    return extend_windows(http, id, bytes, user, stream);
}

/* A response ends before its stream closes, which also needs the request's acknowledgment. */
static int pass_end(nghttp3_conn *http, int64_t id, void *user, void *stream) {
    on_end(((connection *)user)->visitor, stream, true);
    return nghttp3_conn_set_stream_user_data(http, id, NULL);
}

static int pass_reset(nghttp3_conn *http, int64_t id, uint64_t error, void *user, void *stream) {
    if (stream) on_end(((connection *)user)->visitor, stream, false);
    return 0;
}

/* Callbacks of ngtcp2. */

static int to_result(bool has_failed) { return has_failed ? NGTCP2_ERR_CALLBACK_FAILURE : 0; }

static int open_control_streams(ngtcp2_conn *quic, void *user) {
    connection *self = user;
    int64_t control, encoder, decoder;
    self->is_ready = true;
    return to_result(ngtcp2_conn_open_uni_stream(quic, &control, NULL) ||
                     ngtcp2_conn_open_uni_stream(quic, &encoder, NULL) ||
                     ngtcp2_conn_open_uni_stream(quic, &decoder, NULL) ||
                     nghttp3_conn_bind_control_stream(self->http, control) ||
                     nghttp3_conn_bind_qpack_streams(self->http, encoder, decoder));
}

static int read_stream(ngtcp2_conn *quic, uint32_t flags, int64_t id, uint64_t offset,
                       const uint8_t *data, size_t bytes, void *user, void *stream) {
    connection *self = user;
    bool is_last = flags & NGTCP2_STREAM_DATA_FLAG_FIN;
    nghttp3_ssize used = nghttp3_conn_read_stream(self->http, id, data, bytes, is_last);
    return to_result(used < 0 || extend_windows(self->http, id, used, self, NULL));
}

static int release_sent(ngtcp2_conn *quic, int64_t id, uint64_t offset, uint64_t bytes, void *user,
                        void *stream) {
    return to_result(nghttp3_conn_add_ack_offset(((connection *)user)->http, id, bytes));
}

static int unblock_stream(ngtcp2_conn *quic, int64_t id, uint64_t limit, void *user, void *stream) {
    return to_result(nghttp3_conn_unblock_stream(((connection *)user)->http, id));
}

static int close_stream(ngtcp2_conn *quic, uint32_t flags, int64_t id, uint64_t error, void *user,
                        void *stream) {
    int result = nghttp3_conn_close_stream(((connection *)user)->http, id, error);
    return to_result(result && result != NGHTTP3_ERR_STREAM_NOT_FOUND);
}

static void fill_random(uint8_t *data, size_t bytes, const ngtcp2_rand_ctx *context) {
    RAND_bytes(data, bytes);
}

static int create_id(ngtcp2_conn *quic, ngtcp2_cid *id, uint8_t *token, size_t bytes, void *user) {
    RAND_bytes(id->data, id->datalen = bytes);
    RAND_bytes(token, NGTCP2_STATELESS_RESET_TOKENLEN);
    return 0;
}

static ngtcp2_conn *get_quic(ngtcp2_crypto_conn_ref *reference) {
    return ((connection *)reference->user_data)->quic;
}

/* The transport. */

static void open_quic(connection *self, int fd) {
    static const ngtcp2_callbacks callbacks = {
        .client_initial = ngtcp2_crypto_client_initial_cb,
        .recv_crypto_data = ngtcp2_crypto_recv_crypto_data_cb,
        .recv_retry = ngtcp2_crypto_recv_retry_cb,
        .encrypt = ngtcp2_crypto_encrypt_cb,
        .decrypt = ngtcp2_crypto_decrypt_cb,
        .hp_mask = ngtcp2_crypto_hp_mask_cb,
        .update_key = ngtcp2_crypto_update_key_cb,
        .delete_crypto_aead_ctx = ngtcp2_crypto_delete_crypto_aead_ctx_cb,
        .delete_crypto_cipher_ctx = ngtcp2_crypto_delete_crypto_cipher_ctx_cb,
        .get_path_challenge_data = ngtcp2_crypto_get_path_challenge_data_cb,
        .version_negotiation = ngtcp2_crypto_version_negotiation_cb,
        .handshake_completed = open_control_streams,
        .recv_stream_data = read_stream,
        .acked_stream_data_offset = release_sent,
        .extend_max_stream_data = unblock_stream,
        .stream_close = close_stream,
        .rand = fill_random,
        .get_new_connection_id = create_id,
    };
    ngtcp2_path *path = &self->addresses.path;
    ngtcp2_path_storage_zero(&self->addresses);
    path->local.addrlen = path->remote.addrlen = sizeof(ngtcp2_sockaddr_union);
    getsockname(fd, path->local.addr, &path->local.addrlen);
    getpeername(fd, path->remote.addr, &path->remote.addrlen);

    ngtcp2_settings settings;
    ngtcp2_settings_default(&settings);
    settings.initial_ts = now_ns();
    settings.no_pmtud = true;
    ngtcp2_transport_params limits;
    ngtcp2_transport_params_default(&limits);
    limits.initial_max_streams_uni = 3;
    limits.initial_max_data = limits.initial_max_stream_data_uni = WINDOW_BYTES;
    limits.initial_max_stream_data_bidi_local = WINDOW_BYTES;
    limits.max_udp_payload_size = PAYLOAD_BYTES_MAX;
    ngtcp2_cid remote = {ID_BYTES}, local = {ID_BYTES};
    RAND_bytes(remote.data, ID_BYTES);
    RAND_bytes(local.data, ID_BYTES);
    if (ngtcp2_conn_client_new(&self->quic, &remote, &local, path, NGTCP2_PROTO_VER_V1, &callbacks,
                               &settings, &limits, NULL, self))
        errx(1, "cannot create a QUIC connection");
}

static void open_http(connection *self) {
    static const nghttp3_callbacks callbacks = {
        .recv_header = pass_header,
        .recv_data = pass_body,
        .deferred_consume = extend_windows,
        .end_stream = pass_end,
        .stream_close = pass_reset,
    };
    nghttp3_settings settings;
    nghttp3_settings_default(&settings);
    settings.qpack_max_dtable_capacity = QPACK_BYTES;
    settings.qpack_blocked_streams = 100;
    if (nghttp3_conn_client_new(&self->http, &callbacks, &settings, NULL, self))
        errx(1, "cannot create an HTTP/3 connection");
}

static void open_connection(visitor *owner) {
    static SSL_CTX *context;
    if (!context) {
        context = create_tls_context("\2h3");
        ngtcp2_crypto_boringssl_configure_client_context(context);
    }
    setsockopt(owner->fd, SOL_UDP, UDP_GRO, &(int){1}, sizeof(int));
    setsockopt(owner->fd, SOL_SOCKET, SO_RCVBUF, &(int){SOCKET_BYTES}, sizeof(int));
    connection *self = owner->connection = allocate(sizeof *self);
    *self = (connection){.visitor = owner, .reference = {get_quic, self}};
    open_quic(self, owner->fd);
    open_http(self);
    begin_tls(owner, context);
    SSL_set_app_data(owner->tls, &self->reference);
    ngtcp2_conn_set_tls_native_handle(self->quic, owner->tls);
}

static bool receive(visitor *owner) {
    static uint8_t buffer[1 << 16];
    connection *self = owner->connection;
    while (true) {
        _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(int))];
        struct msghdr message = {.msg_iov = &(struct iovec){buffer, sizeof buffer}, .msg_iovlen = 1,
                                 .msg_control = control, .msg_controllen = sizeof control};
        int bytes = recvmsg(owner->fd, &message, 0), step = bytes;
        if (bytes < 0) return errno == EAGAIN;
        totals.sent_bytes += bytes;
        /* The only control message is the size of the datagrams that GRO has joined. */
        if (message.msg_controllen) memcpy(&step, CMSG_DATA((struct cmsghdr *)control), sizeof step);
        ngtcp2_tstamp time_ns = now_ns();
        for (int at = 0; at < bytes; at += step) {
            int size = bytes - at < step ? bytes - at : step;
            if (ngtcp2_conn_read_pkt(self->quic, &self->addresses.path, NULL, buffer + at, size,
                                     time_ns))
                return false;
        }
    }
}

static bool can_submit(visitor *owner) {
    connection *self = owner->connection;
    return self->is_ready && ngtcp2_conn_get_streams_bidi_left(self->quic);
}

static void submit(visitor *owner, request *stream, const header *headers, size_t count) {
    connection *self = owner->connection;
    nghttp3_nv fields[HEADERS_MAX];
    for (size_t index = 0; index < count; index++) {
        const char *name = headers[index].name, *value = headers[index].value;
        fields[index] = (nghttp3_nv){(void *)name, (void *)value, strlen(name), strlen(value)};
    }
    int64_t id;
    if (ngtcp2_conn_open_bidi_stream(self->quic, &id, NULL) ||
        nghttp3_conn_submit_request(self->http, id, fields, count, NULL, stream))
        errx(1, "cannot submit an HTTP/3 request");
}

/* Return the size of the next datagram, 0 if there is none, or a negative error. */
static ngtcp2_ssize write_datagram(connection *self, uint8_t *datagram, ngtcp2_tstamp time_ns) {
    while (true) {
        int64_t id = -1;
        int is_last = 0;
        nghttp3_vec parts[8];
        nghttp3_ssize count = 0;
        if (self->is_ready && ngtcp2_conn_get_max_data_left(self->quic))
            count = nghttp3_conn_writev_stream(self->http, &id, &is_last, parts, 8);
        if (count < 0) return count;
        uint32_t flags = NGTCP2_WRITE_STREAM_FLAG_MORE;
        if (is_last) flags |= NGTCP2_WRITE_STREAM_FLAG_FIN;
        ngtcp2_ssize used = -1;
        ngtcp2_ssize result =
            ngtcp2_conn_writev_stream(self->quic, NULL, NULL, datagram, PAYLOAD_BYTES_MAX, &used,
                                      flags, id, (ngtcp2_vec *)parts, count, time_ns);
        if (used >= 0) nghttp3_conn_add_write_offset(self->http, id, used);
        if (result == NGTCP2_ERR_STREAM_DATA_BLOCKED)
            nghttp3_conn_block_stream(self->http, id);
        else if (result == NGTCP2_ERR_STREAM_SHUT_WR)
            nghttp3_conn_shutdown_stream_write(self->http, id);
        else if (result != NGTCP2_ERR_WRITE_MORE)
            return result;
    }
}

static bool send_datagrams(visitor *owner) {
    connection *self = owner->connection;
    ngtcp2_tstamp time_ns = now_ns();
    bool is_due = ngtcp2_conn_get_expiry(self->quic) <= time_ns;
    if (is_due && ngtcp2_conn_handle_expiry(self->quic, time_ns)) return false;
    uint8_t datagram[PAYLOAD_BYTES_MAX];
    ngtcp2_ssize bytes;
    while ((bytes = write_datagram(self, datagram, time_ns)) > 0)
        send(owner->fd, datagram, bytes, 0); /* QUIC retransmits what is lost here. */
    owner->transport_due_s = ngtcp2_conn_get_expiry(self->quic) / 1e9;
    return !bytes;
}

static void close_connection(visitor *owner) {
    connection *self = owner->connection;
    uint8_t datagram[PAYLOAD_BYTES_MAX];
    ngtcp2_ccerr reason;
    ngtcp2_ccerr_set_application_error(&reason, NGHTTP3_H3_NO_ERROR, NULL, 0);
    ngtcp2_ssize bytes = ngtcp2_conn_write_connection_close(self->quic, NULL, NULL, datagram,
                                                            sizeof datagram, &reason, now_ns());
    if (bytes > 0) send(owner->fd, datagram, bytes, 0);
    nghttp3_conn_del(self->http);
    ngtcp2_conn_del(self->quic);
    free(self);
}

const transport http3 = {
    SOCK_DGRAM, 1, open_connection, receive, can_submit, submit, send_datagrams, close_connection,
};
