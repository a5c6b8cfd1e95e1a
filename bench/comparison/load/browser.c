/*
 * One visit: click, load the page, load its subresources together, read, hover, and click again.
 *
 * Chromium also requests the speculation rules of each page that it displays. It prefetches the
 * "immediate" URLs at once, and a "moderate" one on hover. An "eager" rule reacts sooner, and so also
 * prefetches a link that the pointer only crosses. A click uses the prefetch of its URL, waits for it
 * if it is in progress, and discards the others. After a failed prefetch, the page is requested as
 * usual. Source: HTML Standard section 7.6 (speculative loading).
 *
 * Every browser requests the image preloads in a page's Link headers, and follows their redirects.
 * It does not use those images, so they only add to the server's costs.
 */
#include "load.h"

enum { TIMEOUT_S = 30, ERRORS_SHOWN = 5, STATUS_DECLINED = 300, STATUS_REDIRECT = 307 };
enum { PRELOADS_MAX = 2 };
/* The pointer is on a link for 300 ms before the click. Chromium reacts after 200 ms or 10 ms. */
static const double MODERATE_LEAD_S = 0.1, EAGER_LEAD_S = 0.29;

#define COOKIES "_ga=GA1.1.1408224716.1766740000; _fbp=fb.1.1766740000123.482915736"
#define LOGIN "; wordpress_logged_in_5c01=editor%7C1766912800%7Ck2m9x7q1w8e5r3t6y4u0"
#define FIREFOX "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"
#define CHROMIUM \
    "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 " \
    "Safari/537.36"

static const struct { const char *destination, *mode, *accept; bool is_text; } kinds[] = {
    ['P'] = {"document", "navigate", "text/html,application/xhtml+xml,*/*;q=0.8", true},
    ['S'] = {"style", "no-cors", "text/css,*/*;q=0.1", true},
    ['J'] = {"script", "no-cors", "*/*", true},
    ['F'] = {"font", "cors", "application/font-woff2,*/*;q=0.8", false},
    ['I'] = {"image", "no-cors", "image/avif,image/webp,image/*;q=0.8,*/*;q=0.5", false},
    ['L'] = {"image", "no-cors", "image/avif,image/webp,image/*;q=0.8,*/*;q=0.5", false},
    ['R'] = {"speculationrules", "cors", "*/*", false},
};

struct request {
    TAILQ_ENTRY(request) link;
    line resource;
    const line *document; /* The page that has caused it, if any. */
    enum { QUEUED, SENT, PREFETCHED } state;
    bool is_prefetch, is_clicked, is_compressed;
    int status, body_bytes;
    uint32_t version;
    double last_byte_s;
    char identity[2 * PATH_BYTES], rules_path[PATH_BYTES];
    int preload_count;
    char preloads[PRELOADS_MAX][PATH_BYTES]; /* For kind L, the first is the redirect's target. */
    char rules[]; /* The body, only for kind R. */
};

static request *enqueue(visitor *self, unsigned char kind, const char *path, const line *document) {
    request *stream = allocate(sizeof *stream + (kind == 'R') * RULES_BYTES);
    stream->resource.kind = kind;
    snprintf(stream->resource.text, PATH_BYTES, "%s", path);
    stream->document = document;
    TAILQ_INSERT_TAIL(&self->requests, stream, link);
    return stream;
}

static void discard(visitor *self, request *stream) {
    TAILQ_REMOVE(&self->requests, stream, link);
    free(stream);
}

static void submit(visitor *self, request *stream) {
    unsigned char kind = stream->resource.kind;
    header headers[HEADERS_MAX] = {
        {":method", "GET"},
        {":scheme", "https"},
        {":authority", host},
        {":path", stream->resource.text},
        {"user-agent", self->is_chromium ? CHROMIUM : FIREFOX},
        {"accept", kinds[kind].accept},
        {"accept-language", "en-US,en;q=0.5"},
        {"accept-encoding", "gzip, deflate, br, zstd"},
        {"cookie", self->is_logged_in ? COOKIES LOGIN : COOKIES},
        {"sec-fetch-dest", kinds[kind].destination},
        {"sec-fetch-mode", kinds[kind].mode},
        {"sec-fetch-site", stream->document ? "same-origin" : "none"},
    };
    size_t count = 0;
    while (headers[count].name) count++;
    char referer[256];
    if (stream->document) {
        snprintf(referer, sizeof referer, "https://%s%s", host, stream->document->text);
        headers[count++] = (header){"referer", referer};
    }
    if (stream->is_prefetch) {
        headers[count++] = (header){"sec-purpose", "prefetch"};
        headers[count++] = (header){"sec-speculation-tags", "\"neurocache\""};
    }
    totals.speculative_requests += stream->is_prefetch || kind == 'R' || kind == 'L';
    stream->state = SENT;
    self->transport->submit(self, stream, headers, count);
}

/* Speculation rules. */

/* The file with a rule for all links, which returning visitors have in their cache. */
static char site_rule_path[PATH_BYTES];
static bool is_site_rule_eager;

static request *find_prefetch(visitor *self, const char *path) {
    request *each;
    TAILQ_FOREACH(each, &self->requests, link)
        if (each->is_prefetch && each->document == self->page && !strcmp(each->resource.text, path))
            break;
    return each;
}

static void prefetch(visitor *self, const char *path) {
    if (!find_prefetch(self, path)) enqueue(self, 'P', path, self->page)->is_prefetch = true;
}

/*
 * List rules must be compact JSON, with "urls" directly before "eagerness". A document rule is taken
 * to cover all links on hover, and its file to be cacheable.
 */
static void follow_rules(visitor *self, char *json) {
    static const char start[] = "\"urls\":[";
    const line *next_page = self->next + (self->next->kind == 'T');
    self->has_site_rule = strstr(json, "\"where\":");
    if (self->has_site_rule) is_site_rule_eager = strstr(json, "\"eager\"");
    for (char *urls; (urls = strstr(json, start));) {
        char eagerness[16];
        json = strchr(urls, ']');
        if (!json || sscanf(json, "],\"eagerness\":\"%15[a-z]", eagerness) != 1)
            errx(1, "unsupported speculation rule: %s", urls);
        *json++ = '\0';
        for (char *url = strtok(urls + strlen(start), "\","); url; url = strtok(NULL, "\",")) {
            if (*url != '/') errx(1, "unsupported URL in a speculation rule: %s", url);
            if (!strcmp(eagerness, "immediate")) prefetch(self, url);
            else self->has_hover_rule |= !strcmp(url, next_page->text);
        }
    }
}

/* A page view. */

static void begin_reading(visitor *self) {
    double time_s = now_s();
    record_view(time_s - self->clicked_s);
    views_in_progress--;
    self->state = READING;
    self->hover_lead_s = is_site_rule_eager ? EAGER_LEAD_S : MODERATE_LEAD_S;
    self->crossed_path = self->next->text;
    self->state_ends_s = time_s + self->next++->number / 1e3 - self->hover_lead_s;
}

static void display(visitor *self, const request *page) {
    totals.requests++;
    totals.prefetched_views += page->is_prefetch;
    if (page->status == 200) {
        totals.outdated += page->version < self->versions_at_click.current;
        totals.long_outdated += page->version < self->versions_at_click.a_minute_ago;
    }
    if (self->is_chromium && *page->rules_path) {
        self->has_site_rule |= self->is_returning && !strcmp(page->rules_path, site_rule_path);
        if (!self->has_site_rule) enqueue(self, 'R', page->rules_path, self->page);
    }
    for (int index = 0; index < page->preload_count; index++)
        enqueue(self, 'L', page->preloads[index], self->page);
    for (; self->next->kind != 'T'; self->next++, self->pending_subresources++)
        enqueue(self, self->next->kind, self->next->text, self->page)->resource = *self->next;
    totals.round_trips += self->pending_subresources > 0;
    self->state = LOADING_SUBRESOURCES;
    if (!self->pending_subresources) begin_reading(self);
}

static void hover(visitor *self) {
    if (self->next->kind != 'P') return;
    if (self->has_hover_rule || self->has_site_rule) prefetch(self, self->next->text);
    if (self->has_site_rule && is_site_rule_eager) prefetch(self, self->crossed_path);
}

static void request_page(visitor *self) {
    totals.round_trips++;
    enqueue(self, 'P', self->page->text, self->referrer)->is_clicked = true;
}

static void click(visitor *self, double time_s) {
    request *prefetched = find_prefetch(self, self->next->text);
    self->referrer = self->page;
    self->page = self->next++;
    self->versions_at_click = origin_versions[self->page->number];
    self->has_hover_rule = false;
    self->state = LOADING_PAGE;
    self->clicked_s = time_s;
    self->state_ends_s = now_s() + TIMEOUT_S;
    views_in_progress++;
    if (!prefetched) {
        request_page(self);
    } else if (prefetched->state == PREFETCHED) {
        display(self, prefetched);
    } else {
        prefetched->is_clicked = true;
    }
}

/* Responses. */

void on_header(request *stream, const char *name, const char *value) {
    if (!strcmp(name, ":status")) stream->status = atoi(value);
    else if (!strcmp(name, "content-encoding")) stream->is_compressed = true;
    else if (!strcmp(name, "x-version")) stream->version = atoi(value);
    else if (!strcmp(name, "x-resource"))
        snprintf(stream->identity, sizeof stream->identity, "%s", value);
    else if (!strcmp(name, "speculation-rules") && *value == '"')
        snprintf(stream->rules_path, PATH_BYTES, "%.*s", (int)strcspn(value + 1, "\""), value + 1);
    else if (!strcmp(name, "location")) snprintf(stream->preloads[0], PATH_BYTES, "%s", value);
    else if (!strcmp(name, "link") && *value == '<' && stream->preload_count < PRELOADS_MAX)
        snprintf(stream->preloads[stream->preload_count++], PATH_BYTES, "%.*s",
                 (int)strcspn(value + 1, ">"), value + 1);
}

void on_body(request *stream, const uint8_t *data, size_t bytes) {
    if (stream->resource.kind == 'R' && stream->body_bytes + bytes < RULES_BYTES)
        memcpy(stream->rules + stream->body_bytes, data, bytes);
    stream->body_bytes += bytes;
    if (bytes) stream->last_byte_s = now_s();
}

static bool is_correct(const visitor *self, const request *stream) {
    const line *resource = &stream->resource;
    if (resource->kind == 'L') return stream->status == 200 || stream->status == STATUS_REDIRECT;
    if (stream->status != 200) return false;
    if (resource->kind == 'R') return *stream->rules == '{' && stream->body_bytes < RULES_BYTES;
    char identity[sizeof stream->identity];
    snprintf(identity, sizeof identity, "%s %.*s",
             self->is_logged_in && resource->kind == 'P' ? "private" : "public",
             (int)strcspn(resource->text, "?"), resource->text);
    if (strcmp(stream->identity, identity)) return false;
    return kinds[resource->kind].is_text ? stream->is_compressed && stream->body_bytes
                                         : stream->body_bytes == resource->number;
}

void on_end(visitor *self, request *stream, bool is_complete) {
    bool is_valid = is_complete && is_correct(self, stream);
    bool is_speculative = stream->is_prefetch || stream->resource.kind == 'L';
    bool is_declined = is_speculative && stream->status == STATUS_DECLINED;
    if (!is_valid && !is_declined && totals.errors++ < ERRORS_SHOWN)
        warnx("wrong response for %s: status %d, %d bytes%s", stream->resource.text, stream->status,
              stream->body_bytes, is_complete ? "" : ", reset");
    if (stream->resource.kind == 'R') {
        if (is_valid && stream->document == self->page) {
            follow_rules(self, stream->rules);
            if (self->has_site_rule) strcpy(site_rule_path, stream->resource.text);
        }
    } else if (stream->resource.kind == 'L') {
        if (stream->status == STATUS_REDIRECT && stream->document == self->page)
            enqueue(self, 'L', stream->preloads[0], self->page);
    } else if (stream->resource.kind != 'P') {
        totals.requests++;
        if (!--self->pending_subresources) begin_reading(self);
    } else if (stream->is_clicked) {
        /* A browser renders what has arrived, so a late end of the stream is not waiting time.
         * The last byte of a prefetch may even have arrived before the click. */
        if (stream->is_prefetch && (!is_valid || stream->last_byte_s > self->clicked_s))
            totals.round_trips++;
        if (is_valid) self->clicked_s += now_s() - fmax(stream->last_byte_s, self->clicked_s);
        if (stream->is_prefetch && !is_valid) request_page(self);
        else display(self, stream);
    } else if (is_valid) {
        stream->state = PREFETCHED;
        return;
    }
    discard(self, stream);
}

/* The visit. */

/* `self` must have a connected socket and its transport. */
void begin_visit(visitor *self, const line *visit, double scheduled_s) {
    self->is_returning = strchr(visit->text, 'r');
    self->is_logged_in = strchr(visit->text, 'l');
    self->is_chromium = strchr(visit->text, 'c');
    self->has_site_rule = false;
    self->next = visit + 1;
    TAILQ_INIT(&self->requests);
    self->transport->open(self);
    totals.round_trips += self->transport->handshake_round_trips;
    click(self, scheduled_s);
}

static bool fail(const visitor *self, const char *reason) {
    if (totals.errors++ < ERRORS_SHOWN)
        warnx("HTTP/%d visit failed at %s: %s", 2 + (self->transport == &http3), self->page->text,
              reason);
    return false;
}

/* Do everything that is due, and return whether the visit continues. */
bool advance_visit(visitor *self, bool is_readable) {
    if (is_readable && !self->transport->receive(self)) return fail(self, "cannot receive");
    double time_s = now_s();
    if (self->state_ends_s <= time_s) {
        switch (self->state) {
        case READING:
            hover(self);
            self->state = self->next->kind == 'P' ? HOVERING : LEAVING;
            self->state_ends_s += self->hover_lead_s;
            break;
        case HOVERING: click(self, time_s); break;
        case LEAVING: return false;
        default: return fail(self, "timeout");
        }
    }
    request *each;
    TAILQ_FOREACH(each, &self->requests, link)
        if (each->state == QUEUED && self->transport->can_submit(self)) submit(self, each);
    return self->transport->send(self) || fail(self, "cannot send");
}

void end_visit(visitor *self) {
    views_in_progress -= self->state < READING;
    totals.connections++;
    totals.http3_connections += self->transport == &http3;
    totals.resumed += SSL_session_reused(self->tls);
    self->transport->close(self);
    SSL_free(self->tls);
    while (!TAILQ_EMPTY(&self->requests)) discard(self, TAILQ_FIRST(&self->requests));
}
