/*
 * HTTP/3 load generator: sends requests as fast as the server responds.
 *
 *   http3_load PORT PATH REQUESTS CONNECTIONS STREAMS     (concurrent streams per connection)
 *
 * It uses one thread and one UDP socket per connection, and prints "OK RESPONSES BYTES" for the
 * complete responses with status 200. It does not verify certificates. It exists because no
 * packaged h2load supports HTTP/3, and it needs only the libraries that the engine links.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <nghttp3/nghttp3.h>
#include <ngtcp2/ngtcp2.h>
#include <ngtcp2/ngtcp2_crypto.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

/* Ciphers in the order that browsers offer them. */
#define PRIORITIES "NORMAL:-VERS-ALL:+VERS-TLS1.3:%DISABLE_TLS13_COMPAT_MODE:-CIPHER-ALL:+AES-128-GCM:+AES-256-GCM"

/* GnuTLS declarations, because the build does not have its headers. */
typedef struct { const char *bytes; unsigned length; } datum;
enum { TLS_CLIENT = 1 << 1, CREDENTIALS_CERTIFICATE = 1, NAME_DNS = 1, CONNECTIONS_MAX = 256, DATAGRAM_BYTES = 1452 };
int gnutls_init(void **session, unsigned flags);
int gnutls_priority_set_direct(void *session, const char *text, const char **error_at);
int gnutls_certificate_allocate_credentials(void **credentials);
int gnutls_credentials_set(void *session, int kind, void *credentials);
int gnutls_server_name_set(void *session, int kind, const void *name, size_t length);
int gnutls_alpn_set_protocols(void *session, const datum *protocols, unsigned count, unsigned flags);
void gnutls_session_set_ptr(void *session, void *pointer);
int ngtcp2_crypto_gnutls_configure_client_session(void *session);

typedef struct {
    int fd;
    unsigned active;
    ngtcp2_conn *quic;
    nghttp3_conn *http;
    ngtcp2_path_storage path;
    ngtcp2_crypto_conn_ref reference;
} client;

static const char *path_text;
static long left, responses, bytes;
static unsigned streams_max;

static void fail(const char *what, long code) {
    fprintf(stderr, "%s failed: %ld\n", what, code);
    exit(1);
}

static ngtcp2_tstamp now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (ngtcp2_tstamp)time.tv_sec * NGTCP2_SECONDS + (ngtcp2_tstamp)time.tv_nsec;
}

static nghttp3_nv field(const char *name, const char *value) {
    return (nghttp3_nv){(uint8_t *)name, (uint8_t *)value, strlen(name), strlen(value), NGHTTP3_NV_FLAG_NONE};
}

/* Submit requests up to the concurrency limit. */
static void send_requests(client *self) {
    const nghttp3_nv fields[] = {field(":method", "GET"), field(":scheme", "https"), field(":authority", "localhost"),
                                 field(":path", path_text), field("user-agent", "http3_load")};
    while (self->http && self->active < streams_max && left > 0) {
        int64_t stream;
        if (ngtcp2_conn_open_bidi_stream(self->quic, &stream, NULL) != 0) return;
        int code = nghttp3_conn_submit_request(self->http, stream, fields, 5, NULL, NULL);
        if (code != 0) fail("nghttp3_conn_submit_request", code);
        self->active++;
        left--;
    }
}

/* ---------------------------------------------------------------- HTTP/3 */

static int take_field(nghttp3_conn *http, int64_t stream, int32_t token, nghttp3_rcbuf *name, nghttp3_rcbuf *value,
                      uint8_t flags, void *user, void *own) {
    (void)http, (void)stream, (void)name, (void)flags, (void)user, (void)own;
    if (token != NGHTTP3_QPACK_TOKEN__STATUS) return 0;
    nghttp3_vec text = nghttp3_rcbuf_get_buf(value);
    if (text.len != 3 || memcmp(text.base, "200", 3) != 0) fail("a request", atol((const char *)text.base));
    return 0;
}

static void consume(client *self, int64_t stream, size_t count) {
    ngtcp2_conn_extend_max_stream_offset(self->quic, stream, count);
    ngtcp2_conn_extend_max_offset(self->quic, count);
}

static int take_body(nghttp3_conn *http, int64_t stream, const uint8_t *data, size_t length, void *user, void *own) {
    (void)http, (void)data, (void)own;
    bytes += (long)length;
    consume(user, stream, length);
    return 0;
}

/* Like a browser, send the next request without waiting for this one to be acknowledged. */
static int take_end(nghttp3_conn *http, int64_t stream, void *user, void *own) {
    (void)http, (void)stream, (void)own;
    ((client *)user)->active--;
    responses++;
    return 0;
}

static int begin_http(ngtcp2_conn *quic, void *user) {
    client *self = user;
    nghttp3_callbacks calls = {.recv_header = take_field, .recv_data = take_body, .end_stream = take_end};
    nghttp3_settings settings;
    nghttp3_settings_default(&settings);
    int64_t control, encoder, decoder;
    if (nghttp3_conn_client_new(&self->http, &calls, &settings, nghttp3_mem_default(), self) != 0 ||
        ngtcp2_conn_open_uni_stream(quic, &control, NULL) != 0 ||
        ngtcp2_conn_open_uni_stream(quic, &encoder, NULL) != 0 ||
        ngtcp2_conn_open_uni_stream(quic, &decoder, NULL) != 0 ||
        nghttp3_conn_bind_control_stream(self->http, control) != 0 ||
        nghttp3_conn_bind_qpack_streams(self->http, encoder, decoder) != 0) fail("HTTP/3", 0);
    return 0;
}

/* ---------------------------------------------------------------- QUIC */

static ngtcp2_conn *find(ngtcp2_crypto_conn_ref *reference) {
    return ((client *)reference->user_data)->quic;
}

static void randomize(uint8_t *to, size_t length, const ngtcp2_rand_ctx *context) {
    (void)context;
    if (getrandom(to, length, 0) != (ssize_t)length) fail("getrandom", errno);
}

static int give_id(ngtcp2_conn *quic, ngtcp2_cid *id, uint8_t *token, size_t length, void *user) {
    (void)quic, (void)user;
    id->datalen = length;
    randomize(id->data, length, NULL);
    randomize(token, NGTCP2_STATELESS_RESET_TOKENLEN, NULL);
    return 0;
}

static int take_stream(ngtcp2_conn *quic, uint32_t flags, int64_t stream, uint64_t offset, const uint8_t *data,
                       size_t length, void *user, void *own) {
    (void)quic, (void)offset, (void)own;
    client *self = user;
    nghttp3_ssize taken =
        nghttp3_conn_read_stream(self->http, stream, data, length, (flags & NGTCP2_STREAM_DATA_FLAG_FIN) != 0);
    if (taken < 0) fail("nghttp3_conn_read_stream", taken);
    consume(self, stream, (size_t)taken);
    return 0;
}

static int acknowledge(ngtcp2_conn *quic, int64_t stream, uint64_t offset, uint64_t length, void *user, void *own) {
    (void)quic, (void)offset, (void)own;
    return nghttp3_conn_add_ack_offset(((client *)user)->http, stream, length) ? NGTCP2_ERR_CALLBACK_FAILURE : 0;
}

static int close_stream(ngtcp2_conn *quic, uint32_t flags, int64_t stream, uint64_t code, void *user, void *own) {
    (void)quic, (void)own;
    if (!(flags & NGTCP2_STREAM_CLOSE_FLAG_APP_ERROR_CODE_SET)) code = NGHTTP3_H3_NO_ERROR;
    nghttp3_conn_close_stream(((client *)user)->http, stream, code);
    return 0;
}

static const ngtcp2_callbacks calls = {
    .client_initial = ngtcp2_crypto_client_initial_cb,
    .recv_crypto_data = ngtcp2_crypto_recv_crypto_data_cb,
    .handshake_completed = begin_http,
    .encrypt = ngtcp2_crypto_encrypt_cb,
    .decrypt = ngtcp2_crypto_decrypt_cb,
    .hp_mask = ngtcp2_crypto_hp_mask_cb,
    .recv_stream_data = take_stream,
    .acked_stream_data_offset = acknowledge,
    .stream_close = close_stream,
    .recv_retry = ngtcp2_crypto_recv_retry_cb,
    .rand = randomize,
    .get_new_connection_id = give_id,
    .update_key = ngtcp2_crypto_update_key_cb,
    .delete_crypto_aead_ctx = ngtcp2_crypto_delete_crypto_aead_ctx_cb,
    .delete_crypto_cipher_ctx = ngtcp2_crypto_delete_crypto_cipher_ctx_cb,
    .get_path_challenge_data = ngtcp2_crypto_get_path_challenge_data_cb,
    .version_negotiation = ngtcp2_crypto_version_negotiation_cb,
};

static void begin(client *self, int port, void *credentials) {
    struct sockaddr_in remote = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)}, local;
    remote.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    socklen_t length = sizeof local;
    self->fd = socket(AF_INET, SOCK_DGRAM | SOCK_NONBLOCK, 0);
    int buffer_bytes = 4 << 20, on = 1;
    setsockopt(self->fd, SOL_SOCKET, SO_RCVBUF, &buffer_bytes, sizeof buffer_bytes);
    setsockopt(self->fd, IPPROTO_UDP, 104 /* UDP_GRO */, &on, sizeof on);
    if (connect(self->fd, (struct sockaddr *)&remote, sizeof remote) != 0 ||
        getsockname(self->fd, (struct sockaddr *)&local, &length) != 0) fail("a socket", errno);
    ngtcp2_path_storage_init(&self->path, (ngtcp2_sockaddr *)&local, length, (ngtcp2_sockaddr *)&remote,
                             sizeof remote, NULL);
    ngtcp2_settings settings;
    ngtcp2_settings_default(&settings);
    settings.initial_ts = now();
    ngtcp2_transport_params parameters;
    ngtcp2_transport_params_default(&parameters);
    parameters.initial_max_streams_uni = 3;
    parameters.initial_max_stream_data_bidi_local = parameters.initial_max_stream_data_uni = 1 << 20;
    parameters.initial_max_data = 16 << 20;
    /*
     * Use the Ethernet size. Loopback would allow 64 KB datagrams, which real clients never
     * receive.
     */
    parameters.max_udp_payload_size = DATAGRAM_BYTES;
    ngtcp2_cid there = {.datalen = 18}, here = {.datalen = 8};
    randomize(there.data, there.datalen, NULL);
    randomize(here.data, here.datalen, NULL);
    int code = ngtcp2_conn_client_new(&self->quic, &there, &here, &self->path.path, NGTCP2_PROTO_VER_V1, &calls,
                                      &settings, &parameters, NULL, self);
    if (code != 0) fail("ngtcp2_conn_client_new", code);
    self->reference = (ngtcp2_crypto_conn_ref){find, self};
    const datum protocol = {"h3", 2};
    void *tls;
    if (gnutls_init(&tls, TLS_CLIENT) != 0 ||
        gnutls_priority_set_direct(tls, PRIORITIES, NULL) != 0 ||
        gnutls_credentials_set(tls, CREDENTIALS_CERTIFICATE, credentials) != 0 ||
        gnutls_server_name_set(tls, NAME_DNS, "localhost", 9) != 0 ||
        gnutls_alpn_set_protocols(tls, &protocol, 1, 1) != 0 ||
        ngtcp2_crypto_gnutls_configure_client_session(tls) != 0) fail("GnuTLS", 0);
    gnutls_session_set_ptr(tls, &self->reference);
    ngtcp2_conn_set_tls_native_handle(self->quic, tls);
}

static void write_packets(client *self) {
    uint8_t packet[DATAGRAM_BYTES];
    ngtcp2_tstamp moment = now();
    for (;;) {
        int64_t stream = -1;
        int is_end = 0;
        nghttp3_vec vectors[8];
        nghttp3_ssize count = self->http ? nghttp3_conn_writev_stream(self->http, &stream, &is_end, vectors, 8) : 0;
        if (count < 0) fail("nghttp3_conn_writev_stream", count);
        ngtcp2_ssize taken = -1;
        uint32_t flags = NGTCP2_WRITE_STREAM_FLAG_MORE | (is_end ? NGTCP2_WRITE_STREAM_FLAG_FIN : 0);
        ngtcp2_ssize length = ngtcp2_conn_writev_stream(self->quic, NULL, NULL, packet, sizeof packet, &taken, flags,
                                                        stream, (ngtcp2_vec *)vectors, (size_t)count, moment);
        if (taken >= 0 && stream >= 0) nghttp3_conn_add_write_offset(self->http, stream, (size_t)taken);
        if (length == NGTCP2_ERR_WRITE_MORE) continue;
        if (length < 0) fail("ngtcp2_conn_writev_stream", length);
        if (length == 0) break;
        if (send(self->fd, packet, (size_t)length, 0) < 0 && errno != EAGAIN) fail("send", errno);
    }
    ngtcp2_conn_update_pkt_tx_time(self->quic, moment);
}

/* The kernel returns batches of datagrams; all but the last have the same length. */
static void read_packets(client *self) {
    static uint8_t datagrams[65536];
    for (;;) {
        char control[64];
        struct iovec vector = {datagrams, sizeof datagrams};
        struct msghdr message = {.msg_iov = &vector, .msg_iovlen = 1, .msg_control = control};
        message.msg_controllen = sizeof control;
        ssize_t length = recvmsg(self->fd, &message, 0);
        if (length < 0 && errno == EAGAIN) return;
        if (length < 0) fail("recvmsg", errno);
        size_t segment = (size_t)length;
        for (struct cmsghdr *one = CMSG_FIRSTHDR(&message); one; one = CMSG_NXTHDR(&message, one))
            if (one->cmsg_level == IPPROTO_UDP && one->cmsg_type == 104) segment = (size_t) * (int *)CMSG_DATA(one);
        for (size_t at = 0; at < (size_t)length; at += segment) {
            size_t count = (size_t)length - at < segment ? (size_t)length - at : segment;
            int code = ngtcp2_conn_read_pkt(self->quic, &self->path.path, NULL, datagrams + at, count, now());
            if (code != 0) fail("ngtcp2_conn_read_pkt", code);
        }
    }
}

int main(int count, char **words) {
    if (count != 6) return fprintf(stderr, "usage: http3_load PORT PATH REQUESTS CONNECTIONS STREAMS\n"), 2;
    static client clients[CONNECTIONS_MAX];
    static struct pollfd ready[CONNECTIONS_MAX];
    path_text = words[2];
    long wanted = left = atol(words[3]);
    int connections = atoi(words[4]);
    streams_max = (unsigned)atoi(words[5]);
    if (connections < 1 || connections > CONNECTIONS_MAX) fail("the number of connections", connections);
    void *credentials;
    gnutls_certificate_allocate_credentials(&credentials);
    for (int i = 0; i < connections; i++) {
        begin(&clients[i], atoi(words[1]), credentials);
        write_packets(&clients[i]);
        ready[i] = (struct pollfd){clients[i].fd, POLLIN, 0};
    }
    while (responses < wanted) {
        ngtcp2_tstamp due = UINT64_MAX, moment = now();
        for (int i = 0; i < connections; i++) {
            ngtcp2_tstamp own = ngtcp2_conn_get_expiry(clients[i].quic);
            if (own < due) due = own;
        }
        int wait = due <= moment ? 0 : due == UINT64_MAX ? -1 : (int)((due - moment) / NGTCP2_MILLISECONDS) + 1;
        if (poll(ready, (nfds_t)connections, wait) < 0) fail("poll", errno);
        for (int i = 0; i < connections; i++) {
            client *self = &clients[i];
            if (ready[i].revents) read_packets(self);
            int is_due = ngtcp2_conn_get_expiry(self->quic) <= now();
            if (!ready[i].revents && !is_due) continue;
            int code = is_due ? ngtcp2_conn_handle_expiry(self->quic, now()) : 0;
            if (code != 0) fail("ngtcp2_conn_handle_expiry", code);
            send_requests(self);
            write_packets(self);
        }
    }
    printf("OK %ld %ld\n", responses, bytes);
    return 0;
}
