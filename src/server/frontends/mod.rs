//! The client protocols. A frontend only decodes requests and encodes replies: `request` executes
//! them. [`binary`] replies in completion order, [`text`] and [`resp`] in request order.

pub mod binary;
pub mod prefetch;
pub mod resp;
pub mod text;
