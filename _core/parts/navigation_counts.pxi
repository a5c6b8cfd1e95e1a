# -- Counts: what is known about each URL, and which URLs follow it.
#
# URLs refer to each other by ID, which is a slot and a generation. Evicting a URL therefore
# invalidates all references to it.

cdef enum:
    SLOT_BITS = 20
    SLOT_MASK = (1 << SLOT_BITS) - 1
    VOTERS_MAX = 8
    HANDLES_MAX = 4
    LINKS_MAX = 128
    POPULAR_MAX = 16
    POSITION_BUCKETS = 8
    LINK_SKETCH_SLOTS = 1024
    LINK_SKETCH_PAGES = 64  # parsed pages at which the sketch is halved
    CANDIDATES = 24
    EVICTION_SAMPLE = 8
    PLACE_REACH = 1024
    URL_BYTES = 640  # a Url object with its key object and index entries
    GROUP_BYTES = 160

cdef enum Relation:
    SOON, PATHS, NEXT, AFTER_TWO, LATER, EARLIER, RELATION_COUNT

cdef enum:
    SOON_MAX = 80
    PATHS_MAX = 20
    SUCCESSORS_MAX = 48
    TOTAL_MAX = 1024  # total at which the counts of pages are halved, to follow changes

cdef double RATE_WINDOW_S = 4 * 3600  # time constant of a URL's request rate
cdef double POPULARITY_VIEWS = 20000  # time constants in page views of the site
cdef double TREND_VIEWS = 400

ctypedef struct Entry:
    uint32_t source  # the URL before the owner of the list, or 0
    uint32_t target
    uint16_t count
    uint16_t voter  # tag of the client that was counted last

ctypedef struct Counts:
    Entry *entries
    uint16_t length, capacity, cursor, total

ctypedef struct Ranking:  # GPT-2's last result for a visit that starts at a page
    uint32_t ids[CANDIDATES]
    float rule[CANDIDATES]
    float probabilities[CANDIDATES]
    int count
    float views
    double at_s


cdef inline Entry *find_entry(const Counts *counts, uint32_t source, uint32_t target) noexcept:
    cdef int i
    for i in range(counts.length):
        if counts.entries[i].target == target and counts.entries[i].source == source:
            return &counts.entries[i]
    return NULL


cdef Entry *append_entry(Counts *counts, int length_max, int64_t *size_bytes) except NULL:
    """Return a new, empty entry. In a full list, the least frequent ones take turns to yield."""
    cdef int i, at, least = 0, capacity
    cdef Entry *entries
    if counts.length >= length_max:
        least = (counts.cursor + 1) % counts.length
        for i in range(counts.length):
            at = (counts.cursor + 1 + i) % counts.length
            if counts.entries[at].count < counts.entries[least].count:
                least = at
        counts.cursor = least
    else:
        if counts.length == counts.capacity:
            capacity = min(length_max, max(2, 2 * counts.capacity))
            entries = <Entry *>PyMem_Realloc(counts.entries, capacity * sizeof(Entry))
            if entries == NULL:
                raise MemoryError()
            size_bytes[0] += (capacity - counts.capacity) * sizeof(Entry)
            counts.entries, counts.capacity = entries, capacity
        least = counts.length
        counts.length += 1
    memset(&counts.entries[least], 0, sizeof(Entry))
    return &counts.entries[least]


cdef void halve_counts(Counts *counts) noexcept:
    cdef int i, kept = 0
    for i in range(counts.length):
        if counts.entries[i].count > 1:
            counts.entries[kept] = counts.entries[i]
            counts.entries[kept].count //= 2
            kept += 1
    counts.length, counts.total = kept, counts.total // 2


cdef int count_click(Counts *counts, uint32_t source, uint32_t target, uint16_t voter,
                     int64_t *size_bytes) except -1:
    """Count a click unless the same client made the last one, so that 2 means two clients."""
    cdef Entry *entry = find_entry(counts, source, target)
    if entry == NULL:
        entry = append_entry(counts, SUCCESSORS_MAX, size_bytes)
        entry.source, entry.target = source, target
    elif entry.voter == voter:
        return 0
    entry.count += 1
    entry.voter = voter
    counts.total += 1
    if counts.total >= TOTAL_MAX:
        halve_counts(counts)
    return 0


cdef inline int get_confirmed(const Counts *counts, uint32_t target) noexcept:
    """Return the count of a target, or 0 if only one client has clicked it."""
    cdef const Entry *entry = find_entry(counts, 0, target)
    return entry.count if entry != NULL and entry.count > 1 else 0


cdef inline float get_share(const Counts *counts, uint32_t target) noexcept:
    return get_confirmed(counts, target) / (counts.total + 2.0)


cdef void remove_votes(Counts *counts, uint16_t voter) noexcept:
    cdef int i
    for i in range(counts.length):
        if counts.entries[i].voter == voter:
            counts.entries[i].voter = 0
            counts.entries[i].count -= 1


cdef inline uint64_t mix(uint64_t value) noexcept:
    """The finalizer of SplitMix64."""
    value = (value ^ value >> 30) * <uint64_t>0xbf58476d1ce4e5b9
    value = (value ^ value >> 27) * <uint64_t>0x94d049bb133111eb
    return value ^ value >> 31


cdef inline bint is_digit(uint8_t byte) noexcept:
    return c'0' <= byte <= c'9'


cdef inline uint8_t to_lower(uint8_t byte) noexcept:
    return byte | 32 if c'A' <= byte <= c'Z' else byte


cdef uint64_t hash_pattern(uint64_t state, const uint8_t *text, int length) noexcept:
    """Hash a part of a URL so that all numbers are alike."""
    cdef int i
    for i in range(length):
        if not is_digit(text[i]):
            state = (state ^ text[i]) * <uint64_t>0x100000001b3
        elif i == 0 or not is_digit(text[i - 1]):
            state = (state ^ c'0') * <uint64_t>0x100000001b3
    return mix(state)


@cython.final
@cython.no_gc
cdef class Site:
    cdef public int level_max
    cdef public uint64_t offered_work, done_work
    cdef uint64_t clock  # page views so far
    cdef double views, clicks, repeats, clicks_in_time  # decayed over POPULARITY_VIEWS
    cdef uint32_t popular[POPULAR_MAX]
    cdef ClickFeatures profile  # mean features of the recent clicks
    cdef int profile_clicks
    cdef float position_clicks[POSITION_BUCKETS]
    cdef uint8_t link_sketch[LINK_SKETCH_SLOTS]  # pages that link to a URL, by its hash
    cdef int parsed_pages


@cython.final
@cython.no_gc
@cython.internal
cdef class Group:
    """The clicks from all pages with the same directory, top-level section or shape."""

    cdef Counts counts
    cdef uint64_t key
    cdef uint32_t url_count

    def __dealloc__(self):
        PyMem_Free(self.counts.entries)


@cython.final
@cython.no_gc
cdef class Url:
    # A prediction reads these fields of hundreds of URLs, so they share cache lines.
    cdef uint32_t id
    cdef int index  # among the candidates of the prediction with this `stamp`
    cdef uint64_t stamp, host
    cdef readonly bint is_page, is_shared
    cdef public bint is_document
    cdef bint is_navigated_to  # by two clients, from other pages of the site
    cdef readonly uint32_t visits, variant
    cdef uint32_t postponed_variant, postponed_round
    cdef double postponed_s
    cdef readonly Site site

    cdef readonly bytes key
    cdef readonly uint64_t key_hash
    cdef readonly uint32_t daily_clients
    cdef public uint64_t size_bytes
    cdef public double ttl_s, born_s
    cdef public bint needs_parsing, has_successor, is_numbered
    cdef public object tags
    cdef Counts relations[<int>RELATION_COUNT]

    # Clients.
    cdef uint64_t only_client  # while it is not shared; 0 if none has requested it from this node
    cdef uint32_t voters[VOTERS_MAX]  # tags of the clients that were counted last, newest first
    cdef uint32_t day
    cdef uint32_t daily_tags[2]
    cdef double requested_s, counted_s, predicted_s
    cdef float recent  # visits until `requested_s`, decayed over RATE_WINDOW_S
    cdef float gap_s  # mean time between counted visits

    # Page views. The last three are decayed until `clock`.
    cdef uint16_t last_viewer, last_clicker  # tags of clients
    cdef readonly float views
    cdef float continued, repeats
    cdef float recent_views, recent_clicks, trend
    cdef uint64_t clock
    cdef uint64_t *links
    cdef readonly int link_count
    cdef Ranking *ranking

    # The text of the URL.
    cdef int path_at, directory_end, depth
    cdef uint64_t pattern
    cdef uint64_t words[2]
    cdef uint32_t shape
    cdef uint32_t url_place, page_place  # where it was last found in the sorted lists
    cdef Group directory, section, shape_group

    # The cached objects that clients received, newest first.
    cdef nc_object handles[HANDLES_MAX]
    cdef uint32_t handle_variants[HANDLES_MAX]
    cdef double handle_expires_s[HANDLES_MAX]

    def __dealloc__(self):
        cdef int i
        for i in range(<int>RELATION_COUNT):
            PyMem_Free(self.relations[i].entries)
        PyMem_Free(self.links)
        PyMem_Free(self.ranking)

    def add_object(self, nc_object handle, uint32_t variant, double expires_s):
        cdef int i
        for i in range(HANDLES_MAX - 1, 0, -1):
            self.handles[i] = self.handles[i - 1]
            self.handle_variants[i] = self.handle_variants[i - 1]
            self.handle_expires_s[i] = self.handle_expires_s[i - 1]
        self.handles[0], self.handle_variants[0] = handle, variant
        self.handle_expires_s[0] = expires_s

    cdef inline int find_object(self, nc_object handle) noexcept:
        cdef int i
        for i in range(HANDLES_MAX):
            if self.handles[i] == handle:
                return i
        return -1

    cdef inline const uint8_t *text(self) noexcept:
        return <const uint8_t *>PyBytes_AS_STRING(self.key)

    cdef inline int length(self) noexcept:
        return PyBytes_GET_SIZE(self.key)

    cdef inline double count_recent(self, double now_s) noexcept:
        return self.recent * exp(-fabs(now_s - self.requested_s) / RATE_WINDOW_S)

    cdef inline int count_voters(self) noexcept:
        cdef int count = 0
        while count < VOTERS_MAX and self.voters[count]:
            count += 1
        return count

    cdef inline int find_link(self, uint64_t key_hash) noexcept:
        cdef int i
        for i in range(self.link_count):
            if self.links[i] == key_hash:
                return i
        return -1

    cdef inline void update_popularity(self) noexcept:
        cdef double passed = self.site.clock - self.clock, kept
        if passed:
            kept = exp(-passed / POPULARITY_VIEWS)
            self.recent_views *= kept
            self.recent_clicks *= kept
            self.repeats *= kept
            self.trend *= exp(-passed / TREND_VIEWS)
            self.clock = self.site.clock

    cdef void read_words(self) noexcept:
        """Set a bit for each word and number of the path, to estimate how many two URLs share."""
        cdef const uint8_t *text = self.text()
        cdef uint64_t word = 0
        cdef int i, kind, last_kind = 0
        cdef bint is_letter
        for i in range(self.path_at, self.length() + 1):  # The key ends with a NUL.
            is_letter = c'a' <= to_lower(text[i]) <= c'z' or text[i] > 127
            kind = 1 if is_digit(text[i]) else 2 * is_letter
            if last_kind and kind != last_kind:
                word = mix(word)
                self.words[word >> 63] |= <uint64_t>1 << (word & 63)
                word = 0
            if kind:
                word = word * 131 + to_lower(text[i])
            last_kind = kind

    cdef int64_t count_bytes(self) noexcept:
        cdef int64_t size = URL_BYTES + self.length() + self.link_count * sizeof(uint64_t)
        cdef int i
        size += sizeof(Ranking) * (self.ranking != NULL)
        for i in range(<int>RELATION_COUNT):
            size += self.relations[i].capacity * sizeof(Entry)
        return size


cdef int compare_urls(Url left, Url right) noexcept:
    """Order URLs without regard to case, and numbers by their value."""
    cdef const uint8_t *a = left.text()
    cdef const uint8_t *b = right.text()
    cdef int a_digits, b_digits, order
    while a[0] or b[0]:
        a_digits = b_digits = 0
        while is_digit(a[a_digits]):
            a_digits += 1
        while is_digit(b[b_digits]):
            b_digits += 1
        if a_digits and b_digits:
            order = a_digits - b_digits or memcmp(a, b, a_digits)
        else:
            order, a_digits = to_lower(a[0]) - to_lower(b[0]), 1
        if order:
            return order
        a += a_digits
        b += a_digits
    return (left.id > right.id) - (left.id < right.id)


cdef Py_ssize_t bisect_urls(list urls, Url url) noexcept:
    cdef Py_ssize_t low = 0, high = len(urls), middle
    while low < high:
        middle = (low + high) // 2
        if compare_urls(<Url>urls[middle], url) < 0:
            low = middle + 1
        else:
            high = middle
    return low


cdef Py_ssize_t locate_url(list urls, Url url, uint32_t *place) noexcept:
    """Like `bisect_urls`, but first look after the URL's last place, which needs no comparison."""
    cdef Py_ssize_t i
    for i in range(place[0], min(place[0] + PLACE_REACH, len(urls)) if url.is_shared else 0):
        if PyList_GET_ITEM(urls, i) == <PyObject *>url:
            break
    else:
        i = bisect_urls(urls, url)
    place[0] = i
    return i


@cython.final
cdef class UrlTable:
    cdef readonly int64_t size_bytes, bytes_max
    cdef dict by_hash, groups, sites
    cdef list slots  # a Url, or the next ID of a free slot
    cdef list free_slots
    cdef list sorted_urls, sorted_pages  # those that are shared
    cdef uint64_t draw_count
    cdef uint64_t stamp
    cdef double now_s

    def __cinit__(self, int64_t bytes_max):
        self.set_limit(bytes_max)
        self.by_hash, self.groups, self.sites = {}, {}, {}
        self.slots, self.free_slots = [0], []  # No URL has the ID 0.
        self.sorted_urls, self.sorted_pages = [], []

    def __len__(self):
        return len(self.by_hash)

    cdef void set_limit(self, int64_t bytes_max) noexcept:
        self.bytes_max = min(bytes_max, <int64_t>SLOT_MASK * URL_BYTES // 2)

    cpdef Url find(self, uint64_t key_hash):
        return <Url>self.by_hash.get(key_hash)

    cdef inline Url get(self, uint32_t url_id):
        found = self.slots[url_id & SLOT_MASK]
        return <Url>found if type(found) is Url and (<Url>found).id == url_id else None

    def list_urls(self):
        return list(self.by_hash.values())

    def list_shared(self, *, bint only_pages=False):
        return (self.sorted_pages if only_pages else self.sorted_urls).copy()

    cpdef Site open_site(self, name):
        cdef Site site = self.sites.get(name)
        if site is None:
            site = self.sites[name] = Site.__new__(Site)
        return site

    def get_sites(self):
        return self.sites.copy()

    def add(self, uint64_t key_hash, bytes key not None, site_name, *, bint is_document=False,
            bint is_page=False):
        cdef Url url = self.find(key_hash)
        if url is not None:
            return url
        self.make_room()
        url = Url.__new__(Url)
        url.key, url.key_hash, url.requested_s = key, key_hash, self.now_s
        url.is_document, url.is_page = is_document, is_document or is_page
        url.site = self.open_site(site_name)
        url.clock = url.site.clock
        if self.free_slots:
            url.id = self.slots[self.free_slots.pop()]
            self.slots[url.id & SLOT_MASK] = url
        else:
            url.id = len(self.slots)
            self.slots.append(url)
        self.by_hash[key_hash] = url
        self.size_bytes += url.count_bytes()
        self.read_path(url)
        return url

    def remove(self, Url url not None):
        cdef Group group
        if self.get(url.id) is not url:
            return
        if url.is_shared:
            del self.sorted_urls[bisect_urls(self.sorted_urls, url)]
            if url.is_page:
                del self.sorted_pages[bisect_urls(self.sorted_pages, url)]
        for group in (url.directory, url.section, url.shape_group) if url.is_page else ():
            group.url_count -= 1
            if not group.url_count:
                self.size_bytes -= GROUP_BYTES + group.counts.capacity * sizeof(Entry)
                del self.groups[group.key]
        self.size_bytes -= url.count_bytes()
        del self.by_hash[url.key_hash]
        self.slots[url.id & SLOT_MASK] = <uint32_t>(url.id + (1 << SLOT_BITS))
        self.free_slots.append(url.id & SLOT_MASK)

    def set_links(self, Url url not None, list key_hashes not None):
        cdef int i, count = min(len(key_hashes), LINKS_MAX)
        cdef Site site = url.site
        cdef uint8_t *slot
        if self.get(url.id) is not url:
            return
        cdef uint64_t *links = <uint64_t *>PyMem_Realloc(url.links, count * sizeof(uint64_t))
        if links == NULL:
            raise MemoryError()
        cdef bint is_new = count and not url.link_count
        self.size_bytes += (count - url.link_count) * <int>sizeof(uint64_t)
        url.links, url.link_count = links, count
        if url.ranking != NULL:
            url.ranking.views = 0  # Now it is outdated.
        for i in range(count):
            links[i] = key_hashes[i]
            slot = &site.link_sketch[links[i] % LINK_SKETCH_SLOTS]
            slot[0] += is_new and slot[0] < 255
        site.parsed_pages += is_new
        if site.parsed_pages >= LINK_SKETCH_PAGES:
            site.parsed_pages //= 2
            for i in range(LINK_SKETCH_SLOTS):
                site.link_sketch[i] //= 2

    def list_links(self, Url url not None):
        return [self.find(url.links[i]) for i in range(url.link_count)]

    def list_next_pages(self, Url url not None):
        cdef Counts *counts = &url.relations[<int>NEXT]
        found = [(self.get(counts.entries[i].target), counts.entries[i].count)
                 for i in range(counts.length)]
        return [(page, count, count / <double>max(count, counts.total))
                for page, count in found if page is not None and count]

    def export_url(self, Url url not None):
        url.update_popularity()
        numbers = (url.visits, url.requested_s, url.recent, url.views, url.continued, url.repeats,
                   url.recent_views, url.recent_clicks * url.is_navigated_to)
        relations = [self.export_counts(&url.relations[i], 1 if i == <int>SOON else 2)
                     if i != <int>PATHS else [] for i in range(<int>RELATION_COUNT)]
        return url.id, numbers, relations

    def restore_url(self, Url url not None, numbers):
        cdef Site site = url.site
        (url.visits, url.requested_s, url.recent, url.views, url.continued, url.repeats,
         url.recent_views, url.recent_clicks) = numbers
        site.views += url.recent_views
        site.clicks += url.recent_clicks
        site.clicks_in_time += url.recent_clicks
        site.repeats += url.repeats
        url.is_navigated_to = url.recent_clicks > 0
        self.share(url)
        if url.is_page:
            self.update_popular(url)

    def restore_counts(self, Url url not None, list relations not None, dict by_saved_id not None):
        cdef Counts *counts
        cdef Entry *entry
        cdef Url source, target
        cdef int i
        if self.get(url.id) is not url:
            return
        for i in range(min(len(relations), <int>RELATION_COUNT)):
            counts = &url.relations[i]
            for source_id, target_id, count in relations[i]:
                source, target = by_saved_id.get(source_id), by_saved_id.get(target_id)
                if target is None or (source_id and source is None):
                    continue
                entry = append_entry(counts, SOON_MAX if i == <int>SOON else SUCCESSORS_MAX,
                                     &self.size_bytes)
                entry.source, entry.target = source.id if source_id else 0, target.id
                entry.count = min(count, TOTAL_MAX)
                counts.total = min(counts.total + entry.count, TOTAL_MAX - 1)
        self.make_room()

    cdef list export_counts(self, const Counts *counts, int count_min):
        return [(counts.entries[i].source, counts.entries[i].target, counts.entries[i].count)
                for i in range(counts.length) if counts.entries[i].count >= count_min]

    cdef int share(self, Url url) except -1:
        if not url.is_shared:
            url.is_shared, url.only_client = True, 0
            self.sorted_urls.insert(bisect_urls(self.sorted_urls, url), url)
            if url.is_page:
                self.sorted_pages.insert(bisect_urls(self.sorted_pages, url), url)
        return 0

    cdef int update_popular(self, Url url) except -1:
        """Let a page replace the least clicked one among the popular pages of its site."""
        cdef uint32_t *popular = url.site.popular
        cdef float least_clicks = url.recent_clicks, clicks
        cdef int i, least = -1
        cdef Url other
        for i in range(POPULAR_MAX):
            if popular[i] == url.id:
                return 0
        for i in range(POPULAR_MAX):
            other, clicks = self.get(popular[i]), -1
            if other is not None:
                other.update_popularity()
                clicks = other.recent_clicks
            if clicks < least_clicks:
                least, least_clicks = i, clicks
        if least >= 0:
            popular[least] = url.id
        return 0

    cdef int make_room(self) except -1:
        """Evict the least visited of a few URLs at a time. Visits count half after a week."""
        cdef Url url, least
        cdef double rank, least_rank
        cdef int sampled
        while self.size_bytes > self.bytes_max and len(self.by_hash) > EVICTION_SAMPLE:
            least, least_rank, sampled = None, INFINITY, 0
            while sampled < EVICTION_SAMPLE:
                # Adjacent slots would not be a fair sample, because popular URLs are added first.
                self.draw_count += 1
                drawn = self.slots[mix(self.draw_count) % <uint64_t>len(self.slots)]
                if type(drawn) is Url:
                    url = drawn
                    rank = max(url.visits, url.views) + 0.5
                    rank *= exp2(-fabs(self.now_s - url.requested_s) / 604800)
                    if rank < least_rank:
                        least, least_rank = url, rank
                    sampled += 1
            self.remove(least)
        return 0

    cdef int read_path(self, Url url) except -1:
        """Derive the host, the pattern and the groups of a URL from its text.

        A *pattern* treats all numbers alike. A *shape* also omits the name of the last segment, so
        /2024/05/hello/ and /2025/11/news/ have the same.
        """
        cdef const uint8_t *text = url.text()
        cdef int length = url.length(), path_end, name_at, name_end, section_end
        key = url.key
        url.path_at = len(split_key(key).base)
        url.host = zlib.crc32(key[:url.path_at]) + (<uint64_t>url.path_at << 32)
        url.pattern = hash_pattern(url.host, text + url.path_at, length - url.path_at)
        if not url.is_page:
            return 0
        path_end = key.find(b"?") if b"?" in key else length
        url.directory_end = key.rfind(b"/", 0, path_end) + 1
        url.depth = key.count(b"/", url.path_at, path_end)
        url.read_words()
        name_at = max(url.path_at, key.rfind(b"/", 0, max(0, path_end - 1))) + 1
        name_end = key.rfind(b".", name_at, path_end)
        if name_end < 0:
            name_end = path_end - (url.directory_end == path_end)
        section_end = max(url.path_at, key.find(b"/", url.path_at + 1, path_end))
        cdef uint64_t shape = hash_pattern(url.host + 1, text, min(name_at, length))
        shape = hash_pattern(shape, text + name_end, min(length, path_end + 1) - name_end)
        url.shape = <uint32_t>shape
        url.shape_group = self.join_group(shape)
        url.directory = self.join_group(hash_pattern(url.host + 2, text, url.directory_end))
        url.section = self.join_group(hash_pattern(url.host + 3, text, section_end))
        return 0

    cdef Group join_group(self, uint64_t key):
        cdef Group group = self.groups.get(key)
        if group is None:
            group = self.groups[key] = Group.__new__(Group)
            group.key = key
            self.size_bytes += GROUP_BYTES
        group.url_count += 1
        return group
