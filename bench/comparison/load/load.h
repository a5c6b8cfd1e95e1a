/*
 * Load generator that plays browser visits over HTTP/2 and HTTP/3.
 *
 * main.c starts the visits and runs the event loop, and browser.c behaves like one browser tab.
 * http2.c and http3.c are its transports, and tls.c has what they share.
 *
 * h2load and wrk have neither visits nor client addresses, and scriptable tools need more CPU time
 * than the servers.
 */
#pragma once
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <math.h>
#include <openssl/ssl.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>
#include <sys/socket.h>

enum { PATH_BYTES = 80, RULES_BYTES = 4096, HEADERS_MAX = 16, WINDOW_BYTES = 12 << 20 };

/*
 * A line of the plan: "KIND NUMBER TEXT".
 *
 * V starts a visit of client NUMBER, on a new connection from that client's own address. TEXT has
 * "r" to resume a TLS session, "l" for a login, "c" for Chromium and "3" for HTTP/3. P is a view of
 * page NUMBER. The subresources after it (see `kinds` in browser.c) have NUMBER bytes. T ends the
 * view with a think time of NUMBER ms. Its TEXT is a link that the pointer crosses before the click.
 */
typedef struct {
    unsigned char kind;
    int number;
    char text[PATH_BYTES];
} line;

/* The versions of a page at the origin. The minute is scaled like the TTLs. */
typedef struct { uint32_t current, a_minute_ago; } page_versions;

typedef struct { const char *name, *value; } header;
typedef struct request request;
typedef struct visitor visitor;

/* A protocol. It reports responses with the `on_` functions below. False means that it failed. */
typedef struct {
    int socket_type, handshake_round_trips;
    void (*open)(visitor *);
    bool (*receive)(visitor *);
    bool (*can_submit)(visitor *);
    void (*submit)(visitor *, request *, const header *, size_t count);
    bool (*send)(visitor *);
    void (*close)(visitor *);
} transport;

struct visitor {
    const transport *transport; /* NULL while this slot is unused. */
    void *connection;
    int fd;
    SSL *tls;
    bool is_returning, is_logged_in, is_chromium;

    enum { LOADING_PAGE, LOADING_SUBRESOURCES, READING, HOVERING, LEAVING } state;
    const line *next, *page, *referrer;
    TAILQ_HEAD(, request) requests;
    int pending_subresources;
    page_versions versions_at_click;
    bool has_hover_rule; /* Whether a rule prefetches the next page on hover. */
    bool has_site_rule;  /* Whether the browser has cached a hover rule for all links of the site. */

    const char *crossed_path;
    double hover_lead_s, clicked_s;
    double state_ends_s, transport_due_s; /* The two deadlines; may be infinite. */
    double timer_s;                       /* The earliest timer that main.c has set for them. */
};

/* The counters of a phase. `Run` in measure.py describes them. */
extern struct totals {
    long requests, views, errors, outdated, long_outdated;
    long sent_bytes, connections, resumed, http3_connections;
    long speculative_requests, prefetched_views, round_trips;
    double waited_s;
} totals;

/* main.c */
extern const char *host;
extern const volatile page_versions *origin_versions;
extern int views_in_progress;
double now_s(void);
void *allocate(size_t bytes);
void record_view(double waited_s);

/* browser.c */
void begin_visit(visitor *, const line *visit, double scheduled_s);
bool advance_visit(visitor *, bool is_readable);
void end_visit(visitor *);
void on_header(request *, const char *name, const char *value);
void on_body(request *, const uint8_t *data, size_t bytes);
void on_end(visitor *, request *, bool is_complete);

/* tls.c */
SSL_CTX *create_tls_context(const char *protocols);
void begin_tls(visitor *, SSL_CTX *);

extern const transport http2, http3;
