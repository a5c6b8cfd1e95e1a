//! The error that every step of a miss may return.

/// A step fails only if it runs out of working memory or heap; see `failure.abort`.
pub const Error = error{OutOfMemory};
