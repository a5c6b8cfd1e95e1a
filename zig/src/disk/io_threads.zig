//! I/O threads, which perform blocking disk reads on behalf of the serving threads.
//!
//! A job is a slab page with requested granules, or a direct I/O buffer. Requests pin no object,
//! because loading a granule that has since been reused is harmless.
const std = @import("std");
const residency_bitmap = @import("residency_bitmap.zig");
const direct_io = @import("direct_io.zig");
const threads = @import("../threads.zig");
const Residency = @import("residency.zig").Residency;

/// Maximum concurrent reads, which is enough to saturate an SSD or a few disks.
const count_max = 16;
/// Threads for a cache that fits in memory, which is read only once after boot.
const count_min = 2;

/// Callback invoked on an I/O thread when a job ends, successfully or not. `job` is a page number,
/// or the page count plus the index of a direct I/O buffer.
pub const Listener = struct {
    notify: *const fn (*Listener, job: u32) void,
    next: ?*Listener = null,
};

pub const IoThreads = struct {
    mutex: threads.Mutex = .{},
    has_work: std.c.pthread_cond_t = .{},
    queue: residency_bitmap.Queue = .{},
    is_stopping: bool = false,
    running: [count_max]?std.Thread = @splat(null),
    listeners_mutex: threads.Mutex = .{},
    listeners: ?*Listener = null,

    /// Start the threads. `residency` must not move afterward.
    pub fn start(self: *IoThreads, residency: *Residency) error{System}!void {
        errdefer self.stop();
        const thread_count: usize = if (residency.is_memory_limited) count_max else count_min;
        for (self.running[0..thread_count]) |*thread| {
            thread.* = threads.spawn(run, .{ self, residency }) catch return error.System;
        }
    }

    pub fn stop(self: *IoThreads) void {
        self.mutex.lock();
        self.is_stopping = true;
        _ = std.c.pthread_cond_broadcast(&self.has_work);
        self.mutex.unlock();
        for (self.running) |thread| {
            if (thread) |one| one.join();
        }
        self.running = @splat(null);
    }

    /// Stop the threads, and run the remaining jobs on this one. No new job may be queued.
    pub fn finish(self: *IoThreads, residency: *Residency) void {
        self.stop();
        var reader: direct_io.Reader = .{};
        defer reader.deinit();
        while (self.queue.pop()) |job| self.runJob(residency, &reader, job);
    }

    /// Request a load of `span`. Thread-safe. A page is queued or being loaded exactly while its
    /// `wanted` mask is nonzero.
    pub fn request(
        self: *IoThreads,
        pages: []residency_bitmap.Page,
        span: residency_bitmap.Span,
    ) void {
        if (pages[span.page].wanted.fetchOr(span.mask, .seq_cst) == 0) self.push(span.page);
    }

    pub fn addListener(self: *IoThreads, listener: *Listener) void {
        self.listeners_mutex.lock();
        defer self.listeners_mutex.unlock();
        listener.next = self.listeners;
        self.listeners = listener;
    }

    /// Unregister a listener, which gets no calls after this returns. Idempotent.
    pub fn removeListener(self: *IoThreads, listener: *Listener) void {
        self.listeners_mutex.lock();
        defer self.listeners_mutex.unlock();
        var link = &self.listeners;
        while (link.*) |one| : (link = &one.next) {
            if (one == listener) {
                link.* = one.next;
                return;
            }
        }
    }

    /// Queue a job. Thread-safe.
    pub fn push(self: *IoThreads, job: u32) void {
        self.mutex.lock();
        self.queue.push(job);
        self.mutex.unlock();
        _ = std.c.pthread_cond_signal(&self.has_work);
    }

    fn pop(self: *IoThreads) ?u32 {
        self.mutex.lock();
        defer self.mutex.unlock();
        while (!self.is_stopping) {
            if (self.queue.pop()) |page| return page;
            _ = std.c.pthread_cond_wait(&self.has_work, &self.mutex.word);
        }
        return null;
    }

    fn run(self: *IoThreads, residency: *Residency) void {
        threads.begin("nc-loader");
        var reader: direct_io.Reader = .{};
        defer reader.deinit();
        while (self.pop()) |job| self.runJob(residency, &reader, job);
    }

    fn runJob(self: *IoThreads, residency: *Residency, reader: *direct_io.Reader, job: u32) void {
        if (job >= residency.pages.items.len) {
            residency.readDirect(reader, job);
            return self.notify(job);
        }
        const wanted = &residency.pages.items[job].wanted;
        const mask = wanted.load(.seq_cst);
        _ = residency.loadSpan(.{ .page = job, .mask = mask });
        if (wanted.fetchAnd(~mask, .seq_cst) != mask) self.push(job);
        self.notify(job);
        // Trim after notifying, so that no client waits for it.
        residency.trim();
    }

    fn notify(self: *IoThreads, page: u32) void {
        self.listeners_mutex.lock();
        defer self.listeners_mutex.unlock();
        var next = self.listeners;
        while (next) |listener| : (next = listener.next) listener.notify(listener, page);
    }
};
