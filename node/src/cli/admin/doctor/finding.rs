//! The result of one check.

/// What a check has found: what is fine, or what is wrong and the remedy.
pub(super) type Finding = Result<String, String>;
