/* TLS 1.3 for both transports. Certificates are not verified. */
#include "load.h"

/* A context keeps its latest session, which the next returning visitors resume. */
static int keep_session(SSL *tls, SSL_SESSION *session) {
    SSL_CTX *context = SSL_get_SSL_CTX(tls);
    SSL_SESSION_free(SSL_CTX_get_app_data(context));
    SSL_CTX_set_app_data(context, session);
    return 1;
}

/* `protocols` is in the wire format of ALPN. */
SSL_CTX *create_tls_context(const char *protocols) {
    SSL_CTX *context = SSL_CTX_new(TLS_with_buffers_method());
    SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION);
    SSL_CTX_set1_groups_list(context, "X25519"); /* All servers do the same cryptography. */
    SSL_CTX_set_alpn_protos(context, (const uint8_t *)protocols, strlen(protocols));
    SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_CLIENT);
    SSL_CTX_sess_set_new_cb(context, keep_session);
    return context;
}

static enum ssl_verify_result_t accept_certificate(SSL *tls, uint8_t *alert) {
    return ssl_verify_ok;
}

void begin_tls(visitor *self, SSL_CTX *context) {
    self->tls = SSL_new(context);
    SSL_set_connect_state(self->tls);
    SSL_set_custom_verify(self->tls, SSL_VERIFY_PEER, accept_certificate);
    SSL_set_tlsext_host_name(self->tls, host);
    if (self->is_returning) SSL_set_session(self->tls, SSL_CTX_get_app_data(context));
}
