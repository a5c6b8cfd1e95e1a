//! Thread pool for work that would block an engine thread, like nginx's `thread_pool`.
//!
//! An engine thread submits a job. A pool thread runs it and posts it to the submitter's
//! `Completions`, which wakes that event loop. Jobs start in order, but may finish in any order.
//!
//! Jobs are intrusive, so submitting cannot fail, and the queue is bounded by the number of objects
//! that embed one. A job cannot be cancelled: its owner must stay alive until `done` is called.

const std = @import("std");
const sys = @import("../sys.zig");
const threads = @import("../threads.zig");
const shared_queue = @import("queue.zig");

const thread_count_max = 8;

pub const Job = struct {
    /// Called on a pool thread, outside the slab's epoch.
    run: *const fn (*Job) void,
    /// Called afterward by the submitter's event loop, inside the slab's epoch. It may free the job
    /// or submit it again.
    done: *const fn (*Job) void,

    completions: *Completions = undefined,
    pool_node: std.DoublyLinkedList.Node = .{},
    completion_node: shared_queue.Node = .{},
};

/// The finished jobs of one engine thread. Only that thread calls these methods.
pub const Completions = struct {
    queue: shared_queue.Queue = undefined,
    /// Submitted jobs whose `done` has not been called.
    pending_count: usize = 0,

    /// Call `done` for the finished jobs.
    pub fn dispatch(self: *Completions) void {
        self.queue.unsignal();
        // The bound keeps a job that resubmits itself from holding the event loop.
        for (0..self.pending_count) |_| {
            const job: *Job = @fieldParentPtr("completion_node", self.queue.pop() orelse return);
            self.pending_count -= 1;
            job.done(job);
        }
    }

    /// Block until a job has finished. It may return early.
    pub fn wait(self: *Completions) void {
        _ = sys.waitReadable(self.queue.event_fd, -1);
    }
};

pub const ThreadPool = struct {
    thread_count: usize = thread_count_max,
    mutex: threads.Mutex = .{},
    has_work: std.c.pthread_cond_t = .{},
    queued: std.DoublyLinkedList = .{},
    is_stopping: bool = false,
    is_idle: std.c.pthread_cond_t = .{},
    /// Jobs that are queued or running.
    job_count: usize = 0,
    handles: [thread_count_max]?std.Thread = @splat(null),

    /// Start the threads. The pool must not move afterward.
    pub fn start(self: *ThreadPool) error{System}!void {
        errdefer self.stop();
        for (self.handles[0..self.thread_count]) |*handle| {
            handle.* = threads.spawn(work, .{self}) catch return error.System;
        }
    }

    /// Run the remaining jobs and join the threads. Idempotent.
    pub fn stop(self: *ThreadPool) void {
        self.mutex.lock();
        self.is_stopping = true;
        self.mutex.unlock();
        _ = std.c.pthread_cond_broadcast(&self.has_work);
        for (self.handles) |handle| {
            if (handle) |thread| thread.join();
        }
        self.handles = @splat(null);
    }

    pub fn submit(self: *ThreadPool, job: *Job, completions: *Completions) void {
        job.completions = completions;
        completions.pending_count += 1;
        self.mutex.lock();
        self.queued.append(&job.pool_node);
        self.job_count += 1;
        self.mutex.unlock();
        _ = std.c.pthread_cond_signal(&self.has_work);
    }

    /// Block until no job is queued or running.
    pub fn waitUntilIdle(self: *ThreadPool) void {
        self.mutex.lock();
        defer self.mutex.unlock();
        while (self.job_count > 0) _ = std.c.pthread_cond_wait(&self.is_idle, &self.mutex.word);
    }

    fn work(self: *ThreadPool) void {
        threads.begin("nc-pool");
        self.mutex.lock();
        defer self.mutex.unlock();
        while (true) {
            if (self.runNext()) continue;
            if (self.is_stopping) return;
            _ = std.c.pthread_cond_wait(&self.has_work, &self.mutex.word);
        }
    }

    /// Run the first queued job, or return false if there is none. The caller holds the mutex,
    /// which is released meanwhile.
    pub fn runNext(self: *ThreadPool) bool {
        const job: *Job = @fieldParentPtr("pool_node", self.queued.popFirst() orelse return false);
        self.mutex.unlock();
        job.run(job);
        job.completions.queue.push(&job.completion_node);
        self.mutex.lock();
        self.job_count -= 1;
        if (self.job_count == 0) _ = std.c.pthread_cond_broadcast(&self.is_idle);
        return true;
    }
};

test "thread pool: jobs run on another thread, complete on the submitter's, and may resubmit" {
    const Countdown = struct {
        job: Job = .{ .run = run, .done = done },
        pool: *ThreadPool,
        submitter: std.Thread.Id,
        remaining: u32 = 50,

        fn run(job: *Job) void {
            const self: *@This() = @fieldParentPtr("job", job);
            std.debug.assert(std.Thread.getCurrentId() != self.submitter);
            self.remaining -= 1;
        }

        fn done(job: *Job) void {
            const self: *@This() = @fieldParentPtr("job", job);
            std.debug.assert(std.Thread.getCurrentId() == self.submitter);
            if (self.remaining > 0) self.pool.submit(job, job.completions);
        }
    };
    var completions: Completions = .{};
    try completions.queue.init();
    defer completions.queue.deinit();
    var pool: ThreadPool = .{};
    try pool.start();
    defer pool.stop();

    var countdowns: [20]Countdown = @splat(.{
        .pool = &pool,
        .submitter = std.Thread.getCurrentId(),
    });
    for (&countdowns) |*countdown| pool.submit(&countdown.job, &completions);
    pool.waitUntilIdle();
    for (countdowns) |countdown| try std.testing.expectEqual(49, countdown.remaining);
    while (completions.pending_count > 0) {
        completions.wait();
        completions.dispatch();
    }
    for (countdowns) |countdown| try std.testing.expectEqual(0, countdown.remaining);
}
