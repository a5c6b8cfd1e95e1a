"""Polls a site's sitemap for the pages that it lists as public, and reports how that list changes.

Each poll, which is one call of `SitemapReader.read`, has these steps:

1. Every `SEARCH_INTERVAL_S`, search for the sitemaps: the one in `checks.sitemap`, those that
   robots.txt names, or sitemap.xml. The latter may also be in the directory of the front page, or
   in the one that most visitors use.
2. Request the first sitemap, and the files that are new or whose `lastmod` in a sitemap index has
   changed.
3. Request the files whose entries have dates, and then other files in rotation, until the origin
   time that the caller allows is spent.
4. If the site has no sitemap, request the feed that its front page links to instead.

A file is parsed and compared only if its bytes have changed. If its download fails, its previous
entries are kept.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import chain, islice
from time import monotonic
from typing import TYPE_CHECKING, Final

from neuro.edge.parsing import robots
from neuro.edge.parsing.sitemap_listing import (
    FILES_MAX,
    SKIPPED_MAX,
    FileEntries,
    Url,
    split_url,
)
from neuro.edge.sitemap_files import (
    Content,
    Download,
    FileLoader,
    FileUnusable,
    Problem,
    State,
    describe_problem,
    format_url,
)
from neuro.features.freshness.sitemaps.listed_pages import (
    KEY_BYTES_MAX,
    EntryChanges,
    ListedPages,
    PageDecoder,
    adopt_base,
)
from neuro.features.freshness.sitemaps.publication import Publisher
from neuro.features.freshness.validators import ValidatorHistory
from neuro.util.units import format_count

if TYPE_CHECKING:
    from collections.abc import Collection

    from neuro.edge.parsing.parser import Parser
    from neuro.edge.sites.site import Site

__all__ = ["Download", "Sitemap", "SitemapReader", "State"]

SEARCH_INTERVAL_S: Final = 600.0
REGENERATED_READS: Final = 3
"""If a page has a new `lastmod` at this many downloads of its sitemap in a row, the origin probably
writes the time of the request there. Its further new dates are then not reported as edits.
"""
DATED_S_MAX: Final = 6.0
"""Once one poll of a site's sitemap files has taken this much origin time, the remaining files with
`lastmod` dates are left to the next poll.
"""
FEW_FILES_MAX: Final = 10
"""One poll of a sitemap requests at most this many files with `lastmod` dates, and this many others
in rotation.

If the sitemap has no more files than this, all dated ones are polled. Only with more does the node
rely on the dates in the sitemap index to show which files have changed.
"""
VALIDATED_BYTES_MIN: Final = 64 << 10
"""A sitemap file below this size is always downloaded in full, without `If-None-Match`, because an
origin may keep the same `ETag` after a change.
"""
FAILURE_TIME_SHARE: Final = 0.1
"""The largest share of the elapsed time that requests for one failing sitemap file may occupy. With
0.1, a file that fails after 30 s is retried 300 s later.
"""
COMPLETE_S_MAX: Final = 3.0
"""After an edit, the node tries to download all files of the sitemap. It may spend this much origin
time on that, even if regular polls may spend less, and leaves the remaining files to later polls.
"""
READ_S_MAX: Final = 60.0
"""The elapsed time after which one poll of a sitemap stops requesting new and changed files, and
leaves them to the next poll.
"""
_USUAL_NAME: Final = b"sitemap.xml"
_NO_USABLE_URL: Final = Problem("invalid", "The sitemap lists no URL that can be used.")


@dataclass(frozen=True, slots=True)
class Sitemap:
    """The result of one poll of a site's sitemap files: the listed pages, and how they differ from
    the previous poll. The state `truncated` means that only a part of the sitemap could be used.
    """

    state: State
    detail: str
    """A sentence that explains the sitemap's state to the operator, such as "The sitemap lists 12
    pages."
    """
    pages: Collection[bytes] = ()
    """The cache keys of the listed pages, in the sitemap's order. Successive polls return the same
    object while no key changes, so callers can compare it by identity.
    """
    listed_base: bytes = b""
    """The scheme, host and port of the sitemap's first page, as the sitemap writes them. Empty if
    it has no pages.
    """
    front_page: bytes = b""
    """The cache key of the front page of a site in a subdirectory, such as `/blog/` for
    `/blog/sitemap.xml`. Empty unless the sitemap lists its own directory and does not list `/`.
    """
    added: list[bytes] = field(default_factory=list)
    """The pages that are new in the sitemap since the previous poll. Like `removed` and `modified`,
    it is empty after the first poll.
    """
    removed: list[bytes] = field(default_factory=list)
    modified: list[bytes] = field(default_factory=list)
    """The pages whose `lastmod` in the sitemap has changed since the previous poll, except those
    that get a new one at every poll.
    """
    has_changed: bool = False
    """Whether any page was added, removed or given a new `lastmod` since the previous poll. If the
    site's feed is used instead of a sitemap, any different entry counts too.
    """
    is_rebuilt: bool = False
    """Whether the first sitemap file or the feed has a new `ETag` or `Last-Modified`, which
    suggests that a static site has been rebuilt.
    """
    has_unread_dates: bool = False
    """Whether this poll ran out of time before it had downloaded all sitemap files with `lastmod`
    dates, so that it may have missed an edit.
    """
    foreign_base: bytes = b""
    """The scheme, host and port of the sitemap's first entry on a host that is not this site's. It
    is set only if the sitemap has no usable page.
    """
    skipped: list[tuple[str, str]] = field(default_factory=list)
    """The first few entries of the sitemap that are ignored, each as its URL and the reason, for
    the status report.
    """
    skipped_count: int = 0
    publication: bytes = b""
    """All listed pages and the rules of robots.txt, as `Publisher` encodes them. Empty
    until robots.txt has been read.
    """


@dataclass(slots=True, eq=False)
class _File:
    """One sitemap file or feed of a site, with its entries and the results of its last
    downloads.
    """

    url: Url
    is_feed: bool = False
    is_due: bool = True
    """Whether this sitemap file must be downloaded at the next poll, for example because it is new
    or its `lastmod` in the sitemap index has changed.
    """
    requested_s: float = 0.0
    retry_s: float = 0.0
    has_dates: bool = False
    validators: ValidatorHistory = field(default_factory=ValidatorHistory)
    lastmod_hash: int = 0
    has_lastmod_changed: bool = False
    """Whether the last download of the sitemap index gave this file a different `lastmod` than the
    download before.
    """
    is_lastmod_usable: bool = False
    location: Url | None = None
    """The sitemap file's URL after redirects, which later polls request directly. Temporary
    redirects count too, because WordPress uses one for its sitemap.
    """
    etag: bytes | None = None
    digest: int | None = None
    problem: Problem | None = None
    entries: FileEntries = FileEntries()  # noqa: RUF009  (it is immutable)
    children: dict[Url, int] = field(default_factory=dict)
    """The other sitemap files that this file names as a sitemap index, each with a hash of its
    `lastmod`.
    """
    modified_keys: dict[bytes, int] = field(default_factory=dict)
    """The pages whose `lastmod` changed at this sitemap file's last download, each with the number
    of consecutive downloads at which it did.
    """

    @property
    def is_absent(self) -> bool:
        """Whether this sitemap file is missing, empty or invalid, so that requesting it again soon
        would be useless. A temporary failure does not count.
        """
        may_recover = self.problem is not None and self.problem.state == "unavailable"
        return not (self.is_due or self.entries.blocks or self.children or may_recover)

    @property
    def needs_polling(self) -> bool:
        """Whether this sitemap file must be downloaded regularly, because its `lastmod` in the
        sitemap index cannot show when it changes.

        That also holds after a temporary failure, and after one of its pages has got a new
        `lastmod`. The next download then shows whether that date changes at every request.
        """
        if self.problem is not None:
            return not self.is_absent
        return not self.is_lastmod_usable or bool(self.modified_keys)

    def set_lastmod(self, lastmod_hash: int) -> None:
        """Record a hash of the `lastmod` that the sitemap index gives for this file, and schedule
        the file's download if it is new.

        If it changes at two downloads of the index in a row, it may just be the time of the
        request, and is not trusted until it stays the same.
        """
        has_changed = lastmod_hash != self.lastmod_hash and bool(self.lastmod_hash)
        is_repeated = has_changed and self.has_lastmod_changed
        if lastmod_hash != self.lastmod_hash and not is_repeated:
            self.is_due = True
        if has_changed or not lastmod_hash:
            self.is_lastmod_usable = bool(lastmod_hash) and not is_repeated
        elif not self.is_lastmod_usable:
            self.is_lastmod_usable = True
            self.is_due = True
        self.lastmod_hash = lastmod_hash
        self.has_lastmod_changed = has_changed


class SitemapReader:
    """Finds and polls one site's sitemap files, and reports the listed pages and their changes.
    Only one call of `read` may be in progress.

    Args:
        base: The scheme, host and port under which to request the files, such as
            `https://example.org`.
    """

    def __init__(self, site: Site, base: bytes, parser: Parser, download: Download) -> None:
        front_page = split_url(base) or Url(b"", b"", b"/")
        self._front_page = front_page
        self._configured = site.rules.config.checks.sitemap.encode()
        self._decoder = PageDecoder(site, front_page)
        self._loader = FileLoader(self._decoder.hosts, parser, download)
        self._next_search_s = 0.0
        self._robots = Content(front_page, b"", None, None)
        self._robots_entries = FileEntries()
        self._usual_target = b"/" + _USUAL_NAME  # Used unless a sitemap is named.
        self._visited_directory = b""
        self._roots: list[Url] = []
        self._files: dict[Url, _File] = {}  # The roots, and then the files that they name.
        self._first_omitted: Url | None = None
        self._feed: _File | None = None
        self._pages = ListedPages(0)
        self._table_blocks: list[bytes] = []  # The blocks from which `_pages` was built.
        self._publication = Publisher(self._decoder)
        self._has_read_robots = False
        self._changes = EntryChanges()
        self._is_first_read = True
        self._dated_s_max = 0.0
        self._has_unread_dates = False

    def record_directory(self, path: bytes) -> None:
        """Record the top-level directory that most visitors use, such as `/blog/`. If no sitemap
        has been found, the next poll looks for one there.
        """
        if path != self._visited_directory and not self._list_roots():
            self._next_search_s = 0.0
        self._visited_directory = path

    async def read(
        self, *, is_complete: bool, time_s_max: float, reads_all_dates: bool = False
    ) -> Sitemap:
        """Download the site's sitemap files that may have changed, and return the listed pages and
        their changes.

        Args:
            is_complete: Whether to request all files without a usable `lastmod`, and to search for
                a missing sitemap now.
            time_s_max: The origin time after which no further files are requested in rotation. With
                `is_complete`, it is at least `COMPLETE_S_MAX`.
            reads_all_dates: Whether the files whose entries have dates may take longer than
                `time_s_max`, up to `DATED_S_MAX`.
        """
        if not self._front_page.host:
            return Sitemap("unavailable", "The site has no valid host name.")
        self._dated_s_max = self._loader.origin_s + (DATED_S_MAX if reads_all_dates else 0)
        failure = None
        try:
            await self._request_files(is_complete=is_complete, time_s_max=time_s_max)
        except FileUnusable as error:
            failure = error.problem
        return await self._report(failure)

    # ------------------------------------------------------------ requests

    async def _request_files(self, *, is_complete: bool, time_s_max: float) -> None:
        if is_complete:
            time_s_max = max(time_s_max, COMPLETE_S_MAX)
        origin_s_max = self._loader.origin_s + time_s_max
        is_search = monotonic() >= self._next_search_s or (is_complete and not self._list_roots())
        if is_search:
            await self._search_sitemaps()
        if roots := self._list_roots():
            roots[0].is_due = True
            await self._read_sitemaps(origin_s_max)
        if is_search and not (self._list_roots() or self._configured):
            await self._search_further(origin_s_max)
        if self._list_roots() or self._configured:
            self._set_feed(None)
        if is_search:
            self._next_search_s = monotonic() + SEARCH_INTERVAL_S
        if self._feed is not None and not self._feed.is_absent:
            await self._read_file(self._feed)

    def _list_roots(self) -> list[_File]:
        """Return the site's top-level sitemap files, such as those that robots.txt names, except
        any that have turned out to be missing or unusable.
        """
        files = (self._files[url] for url in self._roots if url in self._files)
        return [file for file in files if not file.is_absent]

    async def _search_sitemaps(self) -> None:
        await self._read_robots()
        self._choose_roots()

    def _choose_roots(self) -> None:
        location = self._robots.url
        if self._configured:
            self._roots = [self._loader.resolve(location, self._configured)]
        else:
            named = self._list_children(location, self._robots_entries)
            self._roots = [*named] or [location._replace(target=self._usual_target)]
        for file in list(self._files.values()):
            file.location = None
            if file.is_absent or (file.problem and file.problem.state != "unavailable"):
                self._files[file.url] = _File(file.url)
                self._changes.needs_new_table = True
        self._link_files()

    async def _read_robots(self) -> None:
        url = self._front_page._replace(target=b"/robots.txt")
        try:
            content = await self._loader.download(url)
        except FileUnusable as error:
            # RFC 9309 sections 2.3.1.3 and 2.3.1.4: after a server error, known rules still apply.
            is_missing = error.problem.state == "missing"
            if not is_missing and (error.ends_read or not (self._roots or self._configured)):
                raise
            content = None if is_missing or not self._roots else self._robots
            self._has_read_robots |= is_missing
        else:
            self._has_read_robots = True
        content = content or Content(url, b"", None, None)
        content = content._replace(body=content.body[: robots.BYTES_MAX])
        if content.body != self._robots.body:
            self._robots_entries = await self._loader.parse("robots", content, content.url.base)
            # The new robots.txt may allow other pages, so all files are parsed again.
            for file in self._list_files():
                file.etag = None
                file.digest = None
                file.is_due = True
        self._robots = content

    async def _search_further(self, origin_s_max: float) -> None:
        """Search for a sitemap that is not at its usual URL: in the root, in the directory that
        most visitors use, and in the one to which the front page redirects. If there is none, use
        the feed that the front page links to.
        """
        page = await self._download_optional(self._front_page)
        directories = [b"/", self._visited_directory or b"/"]
        if page is not None:
            directories.append(_find_directory(page.url.target))
        for target in dict.fromkeys(each + _USUAL_NAME for each in directories):
            if target != self._usual_target and await self._is_sitemap(target):
                self._usual_target = target
                self._choose_roots()
                await self._read_sitemaps(origin_s_max)
                break
        if not self._list_roots():
            self._set_feed(None if page is None else await self._search_feed(page))

    async def _download_optional(self, url: Url) -> Content | None:
        try:
            return await self._loader.download(url)
        except FileUnusable as error:
            if error.ends_read:
                raise
            return None

    async def _is_sitemap(self, target: bytes) -> bool:
        try:
            content = await self._loader.download(self._robots.url._replace(target=target))
            assert content is not None
            entries = await self._loader.parse("sitemap", content, b"", None)
        except FileUnusable as error:
            if error.ends_read:
                raise
            return False
        return bool(entries.blocks or entries.sitemaps)

    async def _search_feed(self, page: Content) -> Url | None:
        try:
            links = await self._loader.parse("feed-links", page, page.url.base + page.url.target)
        except FileUnusable as error:
            if error.ends_read:
                raise
            return None
        return next(iter(self._list_children(page.url, links)), None)

    def _set_feed(self, url: Url | None) -> None:
        feed = self._feed
        if feed is not None and feed.url == url:
            feed.is_due = True
        elif feed is not None or url is not None:
            self._feed = None if url is None else _File(url, is_feed=True)
            self._changes.needs_new_table = True

    async def _read_sitemaps(self, origin_s_max: float) -> None:
        started_s = monotonic()
        requested: set[_File] = set()
        while monotonic() < started_s + READ_S_MAX:
            due = (each for each in self._files.values() if each.is_due and each not in requested)
            file = next(due, None)
            if file is None:
                break
            requested.add(file)
            await self._read_file(file)
        dated = self._list_dated(requested)
        read = await self._read_files(dated, max(origin_s_max, self._dated_s_max))
        self._has_unread_dates = len(read) < len(dated)
        await self._read_files(self._list_rotation({*requested, *dated}), origin_s_max)

    async def _read_files(self, files: list[_File], origin_s_max: float) -> list[_File]:
        """Download sitemap files in order until the total origin time reaches `origin_s_max`, and
        return those that were handled. That is at least the first one, and at most `FEW_FILES_MAX`.
        """
        deadline_s = monotonic() + READ_S_MAX
        for count, file in enumerate(files[:FEW_FILES_MAX], 1):
            if self._files.get(file.url) is file:  # An index may have dropped it meanwhile.
                await self._read_file(file)
            if self._loader.origin_s >= origin_s_max or monotonic() > deadline_s:
                return files[:count]
        return files[:FEW_FILES_MAX]

    def _list_unrequested(self, requested: set[_File]) -> list[_File]:
        """Return the sitemap files that this poll has not requested yet and that may be requested
        now, starting with the one that was downloaded longest ago.
        """
        files = (file for file in self._files.values() if file not in requested)
        ready = (file for file in files if not file.is_absent and file.retry_s <= monotonic())
        return sorted(ready, key=lambda file: file.requested_s)

    def _list_dated(self, requested: set[_File]) -> list[_File]:
        """Return the sitemap files to poll for pages with a new `lastmod`.

        In a small sitemap, these are all files whose entries have dates. In a large one, they are
        only those for which the sitemap index would not show a change.
        """
        are_few = len(self._files) <= FEW_FILES_MAX
        files = self._list_unrequested(requested)
        return [file for file in files if file.has_dates and (are_few or file.needs_polling)]

    def _list_rotation(self, requested: set[_File]) -> list[_File]:
        """Return the remaining sitemap files to download if this poll has time left: those for
        which the sitemap index would not show a change, and the one other file that was downloaded
        longest ago.
        """
        files = self._list_unrequested(requested)
        # Removing a page often does not change its file's lastmod in the index, so the other files
        # are requested too, one at each read.
        other = next((file for file in files if not file.needs_polling), None)
        return [file for file in files if file.needs_polling or file is other]

    async def _read_file(self, file: _File) -> None:
        """Download one sitemap file or feed, and record its entries or its failure.

        A failure delays only this file's retry. The other files need no backoff here, because all
        background requests are paused if the whole origin fails.
        """
        origin_s = self._loader.origin_s
        try:
            await self._update_file(file)
        except FileUnusable as error:
            file.problem = error.problem
            file.location = None
            file.retry_s = monotonic() + (self._loader.origin_s - origin_s) / FAILURE_TIME_SHARE
        file.is_due = False
        file.requested_s = monotonic()
        for url, lastmod_hash in file.children.items():
            if url in self._files:
                self._files[url].set_lastmod(lastmod_hash)

    async def _update_file(self, file: _File) -> None:
        content = await self._loader.download(file.location or file.url, file.etag)
        digest = file.digest if content is None else hash(content.body)
        if content is None or digest == file.digest:
            self._record_modified(file, [])
        else:
            task = "feed" if file.is_feed else "sitemap"
            rules = self._robots
            entries = await self._loader.parse(task, content, rules.body, rules.coding)
            await self._replace_entries(file, entries, self._list_children(content.url, entries))
        if content is not None:
            file.location = content.url
            file.etag = content.etag if len(content.body) >= VALIDATED_BYTES_MIN else None
            is_first = file.is_feed or file.url in self._roots[:1]
            if is_first and file.validators.record(hash((content.etag, content.last_modified))):
                self._changes.is_rebuilt = True
        file.digest = digest
        file.problem = None

    # ------------------------------------------------------------- entries

    async def _replace_entries(
        self, file: _File, entries: FileEntries, children: dict[Url, int]
    ) -> None:
        if self._is_first_read:
            self._changes.needs_new_table = True
        else:
            await self._compare_entries(file, entries)
        for url in file.children.keys() - children.keys():
            if url in self._files and not entries.is_truncated:
                await self._compare_entries(self._files[url], FileEntries())
        file.entries = entries
        first_pages = chain.from_iterable(map(self._decoder.decode, entries.blocks[:1]))
        file.has_dates = any(page.lastmod_hash for page in first_pages)
        file.children = children
        self._link_files()

    async def _compare_entries(self, file: _File, entries: FileEntries) -> None:
        """Compare a sitemap file's newly downloaded entries with its previous ones, and record the
        pages that were added, removed or given a new `lastmod`.
        """
        same = set(file.entries.blocks).intersection(entries.blocks)
        collect = self._decoder.collect_lastmods
        old = await collect(block for block in file.entries.blocks if block not in same)
        new = await collect(block for block in entries.blocks if block not in same)
        changes = self._changes
        modified = [key for key, value in new.items() if old.get(key, value) != value]
        self._record_modified(file, modified)
        if old.keys() != new.keys():
            changes.needs_new_table = True
            changes.entered.update((key, new[key]) for key in new if key not in old)
            if not entries.is_truncated:
                changes.left.update((key, old[key]) for key in old if key not in new)
        if file.digest is not None and entries.feed_hash != file.entries.feed_hash:
            changes.has_feed_changed = True

    def _record_modified(self, file: _File, keys: list[bytes]) -> None:
        """Record the pages of a sitemap file that have a new `lastmod`, so that they are reported
        as edited.

        A date that changes at every download is probably the time of the request. From the
        `REGENERATED_READS`th change in a row, its page is left out, and is reported once more when
        the date stops changing.
        """
        previous = file.modified_keys
        file.modified_keys = counts = {key: previous.get(key, 0) + 1 for key in keys}
        self._changes.modified += [key for key in keys if counts[key] < REGENERATED_READS]
        self._changes.modified += [
            key
            for key, count in previous.items()
            if count >= REGENERATED_READS and key not in counts
        ]

    def _link_files(self) -> None:
        """Rebuild the set of known sitemap files by following the sitemap indexes from the
        top-level files. New files are added and unreferenced ones are dropped, within the limits on
        files and bytes.
        """
        urls = list(self._roots)
        seen = set(urls)
        files: dict[Url, _File] = {}
        kept_bytes = 0
        self._first_omitted = None
        for url in urls:  # The loop appends the files that each index names.
            if len(files) == FILES_MAX or kept_bytes > KEY_BYTES_MAX:
                self._first_omitted = url
                break
            file = self._files.get(url) or _File(url)
            files[url] = file
            kept_bytes += sum(map(len, file.entries.blocks))
            kept_bytes += sum(len(child) for child, _ in file.entries.sitemaps)
            urls += [child for child in file.children if child not in seen]
            seen.update(file.children)
        if self._files.keys() - files.keys():
            self._changes.needs_new_table = True
        self._files = files

    def _list_children(self, parent: Url, entries: FileEntries) -> dict[Url, int]:
        children = {}
        for text, lastmod_hash in entries.sitemaps:
            url = split_url(text)
            if url is not None and url.host in self._decoder.hosts:
                children[adopt_base(url, parent)] = lastmod_hash
        return children

    def _list_files(self) -> list[_File]:
        files = list(self._files.values())
        return files if self._feed is None else [*files, self._feed]

    # -------------------------------------------------------------- result

    async def _report(self, failure: Problem | None) -> Sitemap:
        """Finish a poll of the sitemap: update the table of listed pages with the changes that its
        files have shown, and return the result.
        """
        old_pages = self._pages
        changes = self._changes
        listings = [file.entries for file in self._list_files()]
        if changes.needs_new_table:
            await self._rebuild_table(listings)
        pages = self._pages
        added = [key for key in changes.entered if key in pages and key not in old_pages]
        removed = [key for key in changes.left if key in old_pages and key not in pages]
        modified = [key for key in changes.list_modified() if key in pages]
        self._changes = EntryChanges()
        listings.append(self._robots_entries)
        publication = await self._publication.encode(listings) if self._has_read_robots else b""
        foreign_bases = (each.foreign_base for each in listings)
        state, detail = failure or self._describe(listings)
        if pages or state != "unavailable":
            self._is_first_read = False
        return Sitemap(
            state,
            detail,
            pages,
            pages.listed_base,
            self._find_front_page(),
            added,
            removed,
            modified,
            has_changed=bool(added or removed or modified) or changes.has_feed_changed,
            is_rebuilt=changes.is_rebuilt,
            has_unread_dates=self._has_unread_dates,
            foreign_base=b"" if pages else next(filter(None, foreign_bases), b""),
            skipped=list(islice(chain(*(each.skipped for each in listings)), SKIPPED_MAX)),
            skipped_count=sum(each.skipped_count for each in listings),
            publication=publication,
        )

    def _find_front_page(self) -> bytes:
        make_key = self._decoder.make_key
        base = self._front_page.base
        if not self._roots or make_key(base, b"/") in self._pages:
            return b""
        key = make_key(base, _find_directory(self._roots[0].target))
        return key if key in self._pages else b""

    async def _rebuild_table(self, listings: list[FileEntries]) -> None:
        blocks = [block for each in listings for block in each.blocks]
        if blocks != self._table_blocks:
            self._pages = await self._decoder.collect_pages(blocks)
            self._table_blocks = blocks

    def _describe(self, listings: list[FileEntries]) -> tuple[State, str]:
        count = len(self._pages)
        counted = format_count(count, "page")
        if self._feed is not None and self._feed.problem is None:
            if unused := _explain_unused([file.entries for file in self._files.values()]):
                return unused
            feed = format_url(self._feed.url)
            return "found", f"Without a sitemap, the feed {feed} is used. It lists {counted}."
        problems = self._list_problems()
        failures = [each for each in problems if each.state == "unavailable"]
        if self._pages.is_full:
            return "truncated", f"Only the first {counted} of the sitemap are checked."
        if count and problems:
            return "truncated", problems[0].detail
        if count:
            return "found", f"The sitemap lists {counted}."
        if failures:
            return failures[0]
        if unused := _explain_unused(listings):
            return unused
        return problems[0] if problems else _NO_USABLE_URL

    def _list_problems(self) -> list[Problem]:
        problems = []
        for file in self._list_files():
            if file.problem is not None:
                problems.append(file.problem)
            elif file.entries.is_truncated:
                problems.append(describe_problem("truncated", file.url, "has too many entries"))
            elif not file.requested_s:
                problems.append(describe_problem("truncated", file.url, "has not been read yet"))
        if self._first_omitted is not None:
            reason = "was skipped: the sitemap is too large"
            problems.append(describe_problem("truncated", self._first_omitted, reason))
        return problems


def _explain_unused(listings: list[FileEntries]) -> Problem | None:
    """Return a message for the operator about a sitemap that has entries but no usable page, for
    example because they are all on another host. Returns None if it has no entries at all.
    """
    for listing in listings:
        if base := listing.foreign_base.decode():
            action = "If that is the site's public URL, add its host to the site's `hosts`."
            return Problem(
                "foreign", f"The sitemap is for {base}, which is not this site. {action}"
            )
    return _NO_USABLE_URL if any(listing.skipped_count for listing in listings) else None


def _find_directory(target: bytes) -> bytes:
    """Return the directory of a request target, such as `/blog/` for `/blog/post?page=2`."""
    path, _, _ = target.partition(b"?")
    return path[: path.rfind(b"/") + 1]
