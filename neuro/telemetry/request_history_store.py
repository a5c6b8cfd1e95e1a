"""A node's traffic statistics in SQLite, bounded in size and age.

| Table | Content |
|---|---|
| `requests`, `durations` | Sampled requests and latency histograms |
| `totals`, `savings` | Exact counts by site, and of avoided misses, for each period of each span |
| `rates` | The dashboard's request rates of the last hour |

Exact counts first go to a database in memory, and move to the file with the next successful write.
Queries read both, so the counts stay complete while the disk is full.

All methods block, and only one thread at a time may call them. Each opens its own connection to the
file, so an idle node holds no page cache, and a deleted file is created again. Nothing is synced,
because that would delay the Raft log on the same disk. A file that a power failure has corrupted is
set aside.
"""

# ruff: noqa: S608 (statements are built from constants, and values are parameters)
from __future__ import annotations

import contextlib
import errno
import functools
import shutil
import sqlite3
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from neuro.config.data_files import STATISTICS
from neuro.telemetry.site_metrics import REQUESTS, add_counts
from neuro.util import file_status
from neuro.util.stored_format import set_aside

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence
    from pathlib import Path

    from neuro.telemetry.site_metrics import Counts

MINUTE_S, HOUR_S, DAY_S = 60, 3_600, 86_400
SPANS: Final = {"hour": 60, "day": 24, "month": 30, "year": 12}
"""Periods per span, including the current one: minutes, hours, days and months in UTC."""
FREE_BYTES_MIN: Final = 16 << 20
"""Disk space that the history leaves to the Raft and purge logs."""
GROUPS_MAX: Final = 200
"""Most frequent values that a node contributes to a ranking."""
SITES_MAX: Final = 2_000
"""Busiest sites that keep their names in one write or reply. The rest count under the empty name.
"""
UNSAVED_ROWS_MAX: Final = 50_000
"""Rows of `totals` that stay in memory while the file cannot be written: about 5 MiB."""
RATE_COLUMNS: Final = (
    *("time", "requests", "lookups", "hits", "errors", "sent_bytes"),
    *("origin_requests", "background_requests", "origin_bytes", "p50_s", "p95_s", "p99_s"),
)
"""The columns of a point: end of the interval (Unix seconds), rates per second, and latencies."""
ORIGIN_COUNTS: Final = ("origin_requests", "background_requests", "origin_bytes")
"""The rows of `savings` that are also reported for each period."""
_COUNT_COLUMNS: Final = {
    "totals": (  # In the order of `Counts`.
        *("requests", "bytes", "hits", "lookups"),
        *(f"status_{digit}xx" for digit in range(2, 6)),
        *("duration_us", *(f"bucket_{index}" for index in range(7))),
    ),
    "savings": ("count",),
}
_RETENTION_S: Final = {MINUTE_S: 2 * HOUR_S, HOUR_S: 2 * DAY_S, DAY_S: 367 * DAY_S}
"""How long histograms are kept, by the length of their period. They identify no client."""
_SAMPLE_SIZE_RATIO: Final = 5
"""A sample takes about as much space as this many histogram buckets."""
_TOTAL_SIZE_RATIO: Final = 2
"""A row of `totals` takes about as much space as this many histogram buckets."""
_COUNTS_SCHEMA: Final = "".join(
    f"CREATE TABLE IF NOT EXISTS {table} (span TEXT, time_s INTEGER, name TEXT, "
    f"{' INTEGER, '.join(columns)} INTEGER, PRIMARY KEY (span, time_s, name)) WITHOUT ROWID;"
    for table, columns in _COUNT_COLUMNS.items()
)
_RATES_SCHEMA: Final = (
    f"CREATE TABLE IF NOT EXISTS rates (interval_s INTEGER, {' REAL, '.join(RATE_COLUMNS)} REAL);"
)
_SCHEMA: Final = f"""{_COUNTS_SCHEMA}
{_RATES_SCHEMA}
CREATE TABLE IF NOT EXISTS requests (
    time_s INTEGER, kind TEXT, weight INTEGER, site TEXT, client TEXT, agent TEXT, method TEXT,
    url TEXT, status INTEGER, outcome TEXT, reason TEXT, causes TEXT);
CREATE INDEX IF NOT EXISTS requests_by_kind ON requests (kind, time_s);
CREATE TABLE IF NOT EXISTS durations (
    period_s INTEGER, time_s INTEGER, site TEXT, duration_us INTEGER, count INTEGER,
    PRIMARY KEY (period_s, time_s, site, duration_us)) WITHOUT ROWID;
"""
_VERSION_1_SCHEMA: Final = _SCHEMA.replace(" background_requests REAL,", "")
"""It differs only in `rates`, which `save_rates` replaces. A node calls that only after it has
started, so a failed upgrade leaves a file that the old release accepts.
"""
_KINDS: Final = ("5xx", "4xx", "misses", "other")
_RANKED: Final = {
    "hours": "time_s - time_s % 3600",
    "clients": "client",
    "agents": "agent",
    "urls": "url",
    "statuses": "status || CASE outcome WHEN 'error' THEN ' ' || reason ELSE '' END",
}
_ESTIMATE: Final = "ifnull(sum(weight), 0), count(*), total(weight * (weight - 1.0))"
"""Requests, samples, and the sum of `top_k.estimate_variance`."""
_IN_SCOPE: Final = "time_s >= :since_s AND time_s < :until_s AND :site IN ('', site)"
_DAMAGED: Final = ("SQLITE_CORRUPT", "SQLITE_NOTADB")

Kind = Literal["5xx", "4xx", "misses", "all"]
Tables = dict[str, list[Any]]
"""Rows by the name of a result. Each row starts with a value and its number of requests."""


class Sample(NamedTuple):
    """A row of the table `requests`, which stands for `weight` requests."""

    time_s: int
    kind: str
    weight: int
    site: str
    client: str
    agent: str
    method: str
    url: str
    status: int
    outcome: str
    reason: str
    causes: str


class Selection(NamedTuple):
    """The requests that a query covers. Times are Unix seconds, and an empty string matches all."""

    kind: Kind | Literal["durations", "totals"]
    since_s: int
    until_s: int
    site: str = ""
    client: str = ""
    span: str = ""
    """For `totals`: the key in `SPANS` that selects the length of a period."""


def list_period_starts(span: str, now_s: int) -> list[int]:
    """Return the Unix start times of a span's periods, oldest first. The last contains `now_s`."""
    if span == "5m":
        return list_period_starts("hour", now_s)[-5:]
    starts = [_find_period_start(span, now_s)]
    while len(starts) < SPANS[span]:
        starts.append(_find_period_start(span, starts[-1] - 1))
    return starts[::-1]


def _find_period_start(span: str, time_s: int) -> int:
    start_s = time_s - time_s % {"hour": MINUTE_S, "day": HOUR_S}.get(span, DAY_S)
    days = datetime.fromtimestamp(time_s, UTC).day - 1 if span == "year" else 0
    return start_s - days * DAY_S


class HistoryStore:
    """The history's database. Its methods raise `OSError` or `sqlite3.Error`.

    Args:
        age_s_max: How long samples are kept. None keeps neither samples nor histograms.
    """

    def __init__(self, data_dir: Path, bytes_max: int, age_s_max: int | None) -> None:
        self.file = STATISTICS.locate(data_dir)
        self._bytes_max = bytes_max
        self._age_s_max = age_s_max
        self._unsaved = sqlite3.connect(":memory:", check_same_thread=False)
        self._unsaved.executescript(f"PRAGMA temp_store = MEMORY; {_COUNTS_SCHEMA}")

    def close(self) -> None:
        """Discard the counts that are not in the file."""
        self._unsaved.close()

    def count(self, time_s: int, sites: Mapping[str, Counts], savings: Mapping[str, int]) -> None:
        """Add exact counts to the periods that contain `time_s`. The next `add` writes them."""
        totals = _keep_busiest((name, *counts) for name, counts in sites.items())
        with self._unsaved as database:
            for span in SPANS:
                period = span, _find_period_start(span, time_s)
                _add_rows(database, "totals", ((*period, *row) for row in totals))
                _add_rows(database, "savings", ((*period, *row) for row in savings.items()))
            _expire_counts(database, time_s)
            while sum(rows for rows, _ in _count_site_rows(database)) > UNSAVED_ROWS_MAX:
                _merge_quiet_sites(database)

    def add(
        self, now_s: int, samples: Sequence[Sample], durations: Mapping[tuple[str, int], int]
    ) -> None:
        """Write samples, responses by site and duration, and the counts; enforce the limits."""
        unsaved = {
            table: self._unsaved.execute(f"SELECT * FROM {table}").fetchall()
            for table in _COUNT_COLUMNS
        }
        if not (samples or durations or any(unsaved.values()) or file_status.exists(self.file)):
            return
        with self._connect() as database:
            self._expire(database, now_s)
            database.commit()
            self._check_free_space()
            if any(unsaved.values()):
                for table, rows in unsaved.items():
                    _add_rows(database, table, rows)
                _expire_counts(database, now_s)
            database.executemany("INSERT INTO requests VALUES (?,?,?,?,?,?,?,?,?,?,?,?)", samples)
            for period_s in _RETENTION_S:
                start_s = now_s - now_s % period_s
                database.executemany(
                    "INSERT INTO durations VALUES (?,?,?,?,?) "
                    "ON CONFLICT DO UPDATE SET count = count + excluded.count",
                    ((period_s, start_s, *key, count) for key, count in durations.items()),
                )
            database.commit()
            self._unsaved.executescript("DELETE FROM totals; DELETE FROM savings;")
            while self.file.stat().st_size > self._bytes_max and _evict(database):
                database.commit()

    def query(self, selection: Selection) -> Tables:
        """Return the rankings of the selected requests, or their histogram."""
        if not file_status.exists(self.file):
            return {}
        length_s = selection.until_s - selection.since_s
        period_s = next(
            (each for each, kept_s in _RETENTION_S.items() if length_s <= kept_s), DAY_S
        )
        values = {**selection._asdict(), "period_s": period_s}
        with self._connect() as database:
            return {
                name: database.execute(statement, values).fetchall()
                for name, statement in _list_statements(selection.kind)
            }

    def query_totals(self, selection: Selection) -> tuple[Tables, str | None]:
        """Return the exact counts, and an error if they lack the counts in the file.

        The tables are `sites` and `savings`, by name, and `periods` and those in `ORIGIN_COUNTS`,
        by start time. Only `periods` is restricted to the selected site. A name or
        time can have several rows.
        """
        tables, error = _read_counts(self._unsaved, selection), None
        try:
            if file_status.exists(self.file) and self.file.stat().st_size:
                with self._connect() as database:
                    for name, rows in _read_counts(database, selection).items():
                        tables[name] += rows
        except (OSError, sqlite3.Error) as failure:
            error = f"cannot read `{self.file}`: {failure}"
        return tables, error

    def save_rates(self, rows: Sequence[Sequence[float]]) -> None:
        """Replace the stored rates. A row has an interval in seconds, and then `RATE_COLUMNS`."""
        with self._connect() as database:
            self._check_free_space()
            database.execute("BEGIN")
            database.execute("DROP TABLE rates")
            database.execute(_RATES_SCHEMA)
            database.execute(f"PRAGMA user_version = {STATISTICS.version}")
            database.executemany(f"INSERT INTO rates VALUES (?{',?' * len(RATE_COLUMNS)})", rows)
            database.commit()

    def load_rates(self) -> list[tuple[float, ...]]:
        """Return the rows of the last `save_rates`."""
        if not file_status.exists(self.file):
            return []
        with self._connect() as database:
            stored = {row[1] for row in database.execute("PRAGMA table_info(rates)")}
            columns = ", ".join(name if name in stored else "0.0" for name in RATE_COLUMNS)
            statement = f"SELECT interval_s, {columns} FROM rates ORDER BY rowid"
            return database.execute(statement).fetchall()

    def _check_free_space(self) -> None:
        if shutil.disk_usage(self.file).free < FREE_BYTES_MIN:
            raise OSError(errno.ENOSPC, "the disk is full or nearly full")

    def _expire(self, database: sqlite3.Connection, now_s: int) -> None:
        if self._age_s_max is None:
            database.executescript("DELETE FROM requests; DELETE FROM durations;")
            return
        database.executemany(
            "DELETE FROM requests WHERE kind = ? AND time_s < ?",
            [(kind, now_s - self._age_s_max) for kind in _KINDS],
        )
        database.executemany(
            "DELETE FROM durations WHERE period_s = ? AND time_s < ?",
            [(period_s, now_s - kept_s) for period_s, kept_s in _RETENTION_S.items()],
        )

    @contextlib.contextmanager
    def _connect(self) -> Iterator[sqlite3.Connection]:
        if not file_status.exists(self.file):
            self.file.touch(mode=0o600)
        try:
            with contextlib.closing(sqlite3.connect(self.file)) as database:
                # A container may have no writable directory for temporary files.
                for setting in ("synchronous = OFF", "temp_store = MEMORY", "secure_delete = ON"):
                    database.execute(f"PRAGMA {setting}")
                if not self.file.stat().st_size:
                    database.execute("PRAGMA auto_vacuum = FULL")
                    database.execute(f"PRAGMA user_version = {STATISTICS.version}")
                database.executescript(_SCHEMA)
                if _read_schema(database) not in _list_known_schemas():
                    raise _SchemaMismatch("the tables differ from those of all known versions")
                yield database
        # SQLite quotes a damaged schema in its error message, which Python then fails to decode.
        except (sqlite3.DatabaseError, UnicodeDecodeError) as error:
            is_damaged = isinstance(error, _SchemaMismatch | UnicodeDecodeError)
            if not (is_damaged or getattr(error, "sqlite_errorname", "").startswith(_DAMAGED)):
                raise
            # SQLite would apply the old journal to the next file.
            if file_status.exists(journal := self.file.with_name(f"{self.file.name}-journal")):
                set_aside(journal, str(error))
            set_aside(self.file, str(error))
            raise sqlite3.DatabaseError(f"the file was damaged, and is renamed: {error}") from error


class _SchemaMismatch(sqlite3.DatabaseError):
    pass


def _read_schema(database: sqlite3.Connection) -> list[Any]:
    return database.execute("SELECT CAST(sql AS BLOB) FROM sqlite_master ORDER BY 1").fetchall()


@functools.cache
def _list_known_schemas() -> list[list[Any]]:
    schemas = []
    for statements in (_SCHEMA, _VERSION_1_SCHEMA):
        with contextlib.closing(sqlite3.connect(":memory:")) as database:
            database.executescript(statements)
            schemas.append(_read_schema(database))
    return schemas


def _add_rows(database: sqlite3.Connection, table: str, rows: Iterable[Sequence[Any]]) -> None:
    """Add rows, each with a span, a start time, a name and counts, to `totals` or `savings`."""
    columns = _COUNT_COLUMNS[table]
    sums = ", ".join(f"{name} = {name} + excluded.{name}" for name in columns)
    values = "?,?,?" + ",?" * len(columns)
    database.executemany(
        f"INSERT INTO {table} VALUES ({values}) ON CONFLICT DO UPDATE SET {sums}", rows
    )


def _read_counts(database: sqlite3.Connection, selection: Selection) -> Tables:
    def read(table: str, key: str, condition: str = "TRUE") -> list[Any]:
        sums = ", ".join(f"sum({name})" for name in _COUNT_COLUMNS[table])
        return database.execute(
            f"SELECT {key}, {sums} FROM {table} WHERE span = :span AND time_s >= :since_s "
            f"AND time_s < :until_s AND {condition} GROUP BY 1",
            selection._asdict(),
        ).fetchall()

    return {
        "sites": _keep_busiest(read("totals", "name")),
        "periods": read("totals", "time_s", ":site IN ('', name)"),
        "savings": read("savings", "name"),
        **{name: read("savings", "time_s", f"name = '{name}'") for name in ORIGIN_COUNTS},
    }


def _keep_busiest(rows: Iterable[Sequence[Any]]) -> list[Sequence[Any]]:
    """Given rows with a site and its counts, sum all but `SITES_MAX` under the empty name."""
    ranked = sorted(rows, key=lambda row: -row[1 + REQUESTS])
    rest = [row[1:] for row in ranked[SITES_MAX:]]
    return [*ranked[:SITES_MAX], ("", *add_counts(rest))] if rest else ranked


def _expire_counts(database: sqlite3.Connection, now_s: int) -> None:
    """Keep the newest periods of each span, separately for the past and the future.

    Limiting their number instead of their age means that a wrong clock deletes no valid counts.
    """
    for table in _COUNT_COLUMNS:
        for side in ("span = :span AND time_s <= :now", "span = :span AND time_s > :now"):
            database.executemany(
                f"DELETE FROM {table} WHERE {side} AND time_s < (SELECT DISTINCT time_s "
                f"FROM {table} WHERE {side} ORDER BY time_s DESC LIMIT 1 OFFSET :count)",
                [{"span": span, "now": now_s, "count": count} for span, count in SPANS.items()],
            )


def _count_site_rows(database: sqlite3.Connection) -> list[tuple[int, str]]:
    """Return each span that has totals of named sites, after the number of those rows."""
    return database.execute(
        "SELECT count(*), span FROM totals WHERE name != '' GROUP BY 2"
    ).fetchall()


def _merge_quiet_sites(database: sqlite3.Connection) -> None:
    """Move the 10% least busy rows of the largest span to the empty name, which keeps all sums."""
    count, span = max(_count_site_rows(database))
    rows = database.execute(
        "SELECT * FROM totals WHERE span = ? AND name != '' ORDER BY requests LIMIT ?",
        (span, count // 10 + 1),
    ).fetchall()
    database.executemany(
        "DELETE FROM totals WHERE (span, time_s, name) = (?,?,?)", (row[:3] for row in rows)
    )
    _add_rows(database, "totals", ((*row[:2], "", *row[3:]) for row in rows))


def _evict(database: sqlite3.Connection) -> bool:
    """Delete the oldest 10% of the largest kind of data, so that rare errors stay longest.

    Totals are merged instead of deleted. Returns False if nothing is left to evict.
    """
    kinds = database.execute("SELECT count(*), kind FROM requests GROUP BY kind")
    samples, kind = max(kinds, default=(0, ""))
    periods = database.execute("SELECT count(*), period_s FROM durations GROUP BY period_s")
    buckets, period_s = max(periods, default=(0, 0))
    totals, _ = max(_count_site_rows(database), default=(0, ""))
    if totals * _TOTAL_SIZE_RATIO > max(buckets, samples * _SAMPLE_SIZE_RATIO):
        _merge_quiet_sites(database)
    elif buckets > samples * _SAMPLE_SIZE_RATIO:
        database.execute(
            "DELETE FROM durations WHERE period_s = :period AND time_s <= (SELECT time_s "
            "FROM durations WHERE period_s = :period ORDER BY time_s LIMIT 1 OFFSET :count)",
            {"period": period_s, "count": buckets // 10},
        )
    else:
        database.execute(
            "DELETE FROM requests WHERE rowid IN "
            "(SELECT rowid FROM requests WHERE kind = ? ORDER BY time_s LIMIT ?)",
            (kind, samples // 10 + 1),
        )
    return bool(samples or buckets or totals)


def _list_statements(kind: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the SQL of each result. The SQL is built from constants only."""
    if kind == "durations":
        source = f"FROM durations WHERE period_s = :period_s AND {_IN_SCOPE}"
        yield "durations", f"SELECT duration_us, sum(count) {source} GROUP BY 1"
        return
    source = f"FROM requests WHERE {_IN_SCOPE} AND :client IN ('', client)"
    source += "" if kind == "all" else " AND kind = :kind"
    top = f"GROUP BY 1 ORDER BY 2 DESC LIMIT {GROUPS_MAX}"
    yield "total", f"SELECT '', {_ESTIMATE} {source}"
    for name, column in _RANKED.items():
        yield name, f"SELECT {column}, {_ESTIMATE} {source} {top}"
    if kind == "misses":
        yield "reasons", f"SELECT reason || ' ' || causes, {_ESTIMATE} {source} {top}"
        columns = "reason || ' ' || causes AS why, url, status, sum(weight) AS n"
        by_url = f"FROM (SELECT {columns} {source} GROUP BY 1, 2, 3)"
        # SQLite takes `url` and `status` from the row that has the maximum.
        yield "misses", f"SELECT why, sum(n), max(n), url, status {by_url} {top}"
