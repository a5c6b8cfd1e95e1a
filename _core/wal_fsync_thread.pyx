# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, binding=True
"""Native thread that runs pwrite and fdatasync for the Raft log without the GIL.

It runs one write at a time, signals completion on an eventfd and never retries. A Python thread
would acquire the GIL four times per commit, and under load those waits took longer than the disk.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memset

from neuro.util.invariants import check

cdef extern from *:
    """
    #include <errno.h>
    #include <pthread.h>
    #include <sched.h>
    #include <semaphore.h>
    #include <signal.h>
    #include <stdint.h>
    #include <sys/eventfd.h>
    #include <time.h>
    #include <unistd.h>

    struct nc_sync {
        pthread_t thread;
        sem_t wanted;
        int event_fd, is_over;
        int fd, error;
        const char *data;
        int64_t size, offset, sync_ns;
    };

    static int64_t nc_sync_now(void) {
        struct timespec now;
        clock_gettime(CLOCK_MONOTONIC, &now);
        return (int64_t)now.tv_sec * 1000000000 + now.tv_nsec;
    }

    static int nc_sync_write(struct nc_sync *s) {
        while (s->size > 0) {
            ssize_t n = pwrite(s->fd, s->data, (size_t)s->size, s->offset);
            if (n < 0 && errno == EINTR) continue;
            if (n <= 0) return n ? errno : EIO;
            s->data += n;
            s->size -= n;
            s->offset += n;
        }
        int64_t started = nc_sync_now();
        /* The result of an interrupted sync is unknown, so it is not retried. */
        int error = fdatasync(s->fd) ? errno : 0;
        s->sync_ns = nc_sync_now() - started;
        return error;
    }

    static void *nc_sync_run(void *given) {
        struct nc_sync *s = given;
        for (;;) {
            while (sem_wait(&s->wanted)) {}
            if (s->is_over) return NULL;
            s->error = nc_sync_write(s);
            eventfd_write(s->event_fd, 1);
        }
    }

    static int nc_sync_begin(struct nc_sync *s) {
        sigset_t all, before;
        s->event_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
        if (s->event_fd < 0) return errno;
        sem_init(&s->wanted, 0, 0);
        /* Signals are for the interpreter's main thread. */
        sigfillset(&all);
        pthread_sigmask(SIG_SETMASK, &all, &before);
        int error = pthread_create(&s->thread, NULL, nc_sync_run, s);
        pthread_sigmask(SIG_SETMASK, &before, NULL);
        if (error) {
            sem_destroy(&s->wanted);
            close(s->event_fd);
        }
        return error;
    }

    static void nc_sync_end(struct nc_sync *s) {
        s->is_over = 1;
        sem_post(&s->wanted);
        pthread_join(s->thread, NULL);
        sem_destroy(&s->wanted);
        close(s->event_fd);
    }
    """
    ctypedef struct sem_t:
        pass
    struct nc_sync:
        sem_t wanted
        int event_fd
        int fd
        int error
        const char *data
        int64_t size
        int64_t offset
        int64_t sync_ns
    int nc_sync_begin(nc_sync *) noexcept nogil
    void nc_sync_end(nc_sync *) noexcept nogil
    int sem_post(sem_t *) noexcept nogil
    int sched_yield() noexcept nogil
    int eventfd_read(int, uint64_t *) noexcept nogil


cdef class SyncThread:
    """A background writer thread. Call its methods only from the event loop."""

    cdef nc_sync state
    cdef bytes data
    cdef bint is_running

    def __cinit__(self):
        memset(&self.state, 0, sizeof(nc_sync))
        self.is_running = False
        cdef int error = nc_sync_begin(&self.state)
        if error:
            raise OSError(error, "cannot start the log writer thread")
        self.is_running = True

    def __dealloc__(self):
        self.close()

    def fileno(self):
        """Return the descriptor that becomes readable when a write completes, or -1 if closed."""
        return self.state.event_fd if self.is_running else -1

    def start(self, int fd, int64_t offset, bytes data not None):
        """Start writing `data` at `offset` and syncing the file. `finish` returns the result."""
        check(self.is_running and self.data is None, "the log writer must be running and idle")
        self.data = data
        self.state.fd = fd
        self.state.offset = offset
        self.state.data = PyBytes_AS_STRING(data)
        self.state.size = PyBytes_GET_SIZE(data)
        sem_post(&self.state.wanted)
        # If no CPU is idle, let the disk write start before the event loop continues.
        sched_yield()

    def finish(self):
        """Return the completed write's errno (0 on success) and sync time in microseconds.

        Returns None if no write has completed since the last call.
        """
        cdef uint64_t count = 0
        if not self.is_running or eventfd_read(self.state.event_fd, &count):
            return None
        self.data = None
        return self.state.error, self.state.sync_ns // 1000

    def close(self):
        """Wait for the write in progress and stop the thread. Idempotent."""
        if self.is_running:
            self.is_running = False
            with nogil:
                nc_sync_end(&self.state)
            self.data = None
