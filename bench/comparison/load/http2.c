/* HTTP/2 over TCP, with nghttp2. */
#include "load.h"
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <nghttp2/nghttp2.h>
#include <openssl/err.h>

static int pass_header(nghttp2_session *http, const nghttp2_frame *frame, const uint8_t *name,
                       size_t name_bytes, const uint8_t *value, size_t value_bytes, uint8_t flags,
                       void *user) {
    request *stream = nghttp2_session_get_stream_user_data(http, frame->hd.stream_id);
    on_header(stream, (const char *)name, (const char *)value);
    return 0;
}

static int pass_body(nghttp2_session *http, uint8_t flags, int32_t id, const uint8_t *data,
                     size_t bytes, void *user) {
    on_body(nghttp2_session_get_stream_user_data(http, id), data, bytes);
    return 0;
}

static int pass_end(nghttp2_session *http, int32_t id, uint32_t error, void *user) {
    on_end(user, nghttp2_session_get_stream_user_data(http, id), !error);
    return 0;
}

static void open_connection(visitor *self) {
    static SSL_CTX *context;
    static nghttp2_session_callbacks *callbacks;
    if (!context) {
        context = create_tls_context("\2h2");
        nghttp2_session_callbacks_new(&callbacks);
        nghttp2_session_callbacks_set_on_header_callback(callbacks, pass_header);
        nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, pass_body);
        nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, pass_end);
    }
    setsockopt(self->fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    begin_tls(self, context);
    SSL_set_wfd(self->tls, self->fd);

    nghttp2_session *http;
    nghttp2_session_client_new(&http, callbacks, self);
    const nghttp2_settings_entry settings[] = {
        {NGHTTP2_SETTINGS_ENABLE_PUSH, 0}, {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, WINDOW_BYTES}};
    nghttp2_submit_settings(http, 0, settings, 2);
    nghttp2_session_set_local_window_size(http, 0, 0, WINDOW_BYTES);
    self->connection = http;
}

/* BoringSSL reads from memory, because it would make two system calls for each record. */
static bool receive(visitor *self) {
    static uint8_t records[1 << 17], plaintext[1 << 14];
    ssize_t received;
    do {
        received = recv(self->fd, records, sizeof records, 0);
        if (!received || (received < 0 && errno != EAGAIN)) return false;
        if (received < 0) received = 0; /* The socket has connected, so the handshake can start. */
        totals.sent_bytes += received;
        BIO *input = BIO_new_mem_buf(records, received);
        BIO_set_mem_eof_return(input, -1);
        SSL_set0_rbio(self->tls, input);
        int bytes;
        while ((bytes = SSL_read(self->tls, plaintext, sizeof plaintext)) > 0)
            if (nghttp2_session_mem_recv(self->connection, plaintext, bytes) < 0) return false;
        if (SSL_get_error(self->tls, bytes) != SSL_ERROR_WANT_READ) return false;
    } while (received == sizeof records);
    return true;
}

static bool can_submit(visitor *self) { return SSL_is_init_finished(self->tls); }

static void submit(visitor *self, request *stream, const header *headers, size_t count) {
    nghttp2_nv fields[HEADERS_MAX];
    for (size_t index = 0; index < count; index++) {
        const char *name = headers[index].name, *value = headers[index].value;
        fields[index] = (nghttp2_nv){(void *)name, (void *)value, strlen(name), strlen(value)};
    }
    if (nghttp2_submit_request(self->connection, NULL, fields, count, NULL, stream) < 0)
        errx(1, "cannot submit an HTTP/2 request");
}

/* Send all queued frames in one record. They are far smaller than the socket's buffer. */
static bool send_frames(visitor *self) {
    uint8_t buffer[1 << 14];
    const uint8_t *frame;
    ssize_t bytes, used = 0;
    while (can_submit(self) && (bytes = nghttp2_session_mem_send(self->connection, &frame)) > 0) {
        if (used + bytes > (ssize_t)sizeof buffer) errx(1, "the requests are too large");
        memcpy(buffer + used, frame, bytes);
        used += bytes;
    }
    return !used || SSL_write(self->tls, buffer, used) == used;
}

static void close_connection(visitor *self) {
    SSL_shutdown(self->tls);
    ERR_clear_error();
    nghttp2_session_del(self->connection);
}

const transport http2 = {
    SOCK_STREAM, 2, open_connection, receive, can_submit, submit, send_frames, close_connection,
};
