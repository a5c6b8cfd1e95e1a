//! Loaders: the threads that wait for the disk in place of those that serve.
//!
//! Owns: the queue of passages and of pages of which something is wanted, its threads, and who is told when bytes have come. Never:
//! objects. A wish names granules and pins nothing: to load what has another owner by then does no harm.
const std = @import("std");
const granules = @import("residency_bitmap.zig");
const passages = @import("direct_io.zig");
const threads = @import("../threads.zig");
const Residency = @import("residency.zig").Residency;

/// Reads at once: what an SSD or a few disks need to be busy.
const count_max = 16;
/// A cache that fits into memory is read once, after the machine has started.
const count_min = 2;

/// Is told, on a loader's thread, which job is done, well or not: the number of a page, or behind those of a passage.
pub const Listener = struct { tell: *const fn (*Listener, job: u32) void, next: ?*Listener = null };

pub const Loaders = struct {
    mutex: threads.Mutex = .{},
    has_work: std.c.pthread_cond_t = .{},
    queue: granules.Queue = .{},
    is_stopping: bool = false,
    running: [count_max]?std.Thread = @splat(null),
    listeners_mutex: threads.Mutex = .{},
    listeners: ?*Listener = null,

    /// The residency must not move afterwards.
    pub fn start(self: *Loaders, residency: *Residency) error{System}!void {
        errdefer self.stop();
        for (self.running[0..if (residency.is_scarce) count_max else count_min]) |*thread| {
            thread.* = threads.spawn(run, .{ self, residency }) catch return error.System;
        }
    }

    pub fn stop(self: *Loaders) void {
        self.mutex.lock();
        self.is_stopping = true;
        _ = std.c.pthread_cond_broadcast(&self.has_work);
        self.mutex.unlock();
        for (self.running) |thread| if (thread) |one| one.join();
        self.running = @splat(null);
    }

    /// Any thread. A page stands in the queue, or is being loaded, exactly while something of it is wanted.
    pub fn ask(self: *Loaders, pages: []granules.Page, span: granules.Span) void {
        if (pages[span.page].wanted.fetchOr(span.mask, .seq_cst) == 0) self.push(span.page);
    }

    pub fn addListener(self: *Loaders, listener: *Listener) void {
        self.listeners_mutex.lock();
        defer self.listeners_mutex.unlock();
        listener.next = self.listeners;
        self.listeners = listener;
    }

    /// It is told nothing once this has returned. Idempotent.
    pub fn removeListener(self: *Loaders, listener: *Listener) void {
        self.listeners_mutex.lock();
        defer self.listeners_mutex.unlock();
        var link = &self.listeners;
        while (link.*) |one| : (link = &one.next) if (one == listener) {
            link.* = one.next;
            return;
        };
    }

    /// Any thread.
    pub fn push(self: *Loaders, job: u32) void {
        self.mutex.lock();
        self.queue.push(job);
        self.mutex.unlock();
        _ = std.c.pthread_cond_signal(&self.has_work);
    }

    fn pop(self: *Loaders) ?u32 {
        self.mutex.lock();
        defer self.mutex.unlock();
        while (!self.is_stopping) {
            if (self.queue.pop()) |page| return page;
            _ = std.c.pthread_cond_wait(&self.has_work, &self.mutex.word);
        }
        return null;
    }

    fn run(self: *Loaders, residency: *Residency) void {
        threads.begin("nc-loader");
        var reader: passages.Reader = .{};
        defer reader.deinit();
        while (self.pop()) |page| {
            if (page >= residency.pages.items.len) {
                residency.readPassage(&reader, page);
                self.tell(page);
                continue;
            }
            const wanted = &residency.pages.items[page].wanted;
            const mask = wanted.load(.seq_cst);
            _ = residency.bring(.{ .page = page, .mask = mask });
            if (wanted.fetchAnd(~mask, .seq_cst) != mask) self.push(page);
            self.tell(page);
            // Afterwards: nobody waits for it then.
            residency.trim();
        }
    }

    fn tell(self: *Loaders, page: u32) void {
        self.listeners_mutex.lock();
        defer self.listeners_mutex.unlock();
        var next = self.listeners;
        while (next) |listener| : (next = listener.next) listener.tell(listener, page);
    }
};
