//! `kvorum convert-config`.
