//! The steps between groups, users and leaders.
