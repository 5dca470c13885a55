//! Places the members of a store's groups on machines, without I/O.
//!
//! Internal crate, no stable API.
//!
//! The [`Placement`] is a record in the root group that assigns members to machines. Each machine
//! runs the members that it is assigned. The machine of the root's leader is also the *controller*,
//! and repeats these steps:
//!
//! 1. It reads the placement, and then the report of each group's leader: the [`Survey`].
//! 2. It computes a [`plan()`]: the next placement, and at most one [`Step`] for each group.
//! 3. It stores the placement if no other party has changed it, and then takes the steps.
//!
//! The controller has no state that a successor needs, so any party can die at any point.
//!
//! # Invariants
//!
//! - A machine has at most one member of a group.
//! - Every machine has a member of the root, which is a learner unless the root needs its vote. So
//!   the first port of every machine serves clients, and the root shows which machines are up.
//! - A responsive voter leaves its group only after its replacement has become a voter, and no
//!   step leaves a group without a responsive majority.
//! - A member that has had data is dropped from the placement only after its group has committed
//!   its removal. Only then does its machine delete the data, or [set it aside](SetAside).
//!
//! A deposed controller may still take a step. That is safe, because a membership change names the
//! member list that it was planned for, and a member's [`Goal::Leaving`] is final. Even a member
//! that is no longer wanted is added before it is removed, so that no late step can add it.

mod forecast;
mod health;
mod limits;
mod plan;
mod record;
mod requests;
mod roles;
mod space;
mod survey;
mod waits;

pub use forecast::Forecast;
pub use health::{listed, needs_machine, warned_conditions, warnings};
pub use limits::Limits;
pub use plan::{Plan, SPARE_IDS_START, Step, plan};
pub use record::{
    Goal, Group, Machine, Member, Placement, Policy, SetAside, Stage, State, address_in_range,
    overlap,
};
pub use requests::Request;
pub use survey::{Replication, Report, SpaceReport, Survey};
pub use waits::{Reason, Wait, waits};
