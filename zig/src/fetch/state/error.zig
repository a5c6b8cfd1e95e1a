//! The error type of the functions that process a cache miss.

/// The only error that processing a miss can return: the thread's temporary memory or the heap has
/// run out. `failure.abort` then ends the request. Origin failures are handled as ordinary results.
pub const Error = error{OutOfMemory};
