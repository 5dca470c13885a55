//! The test of the comparison. `.ci/api` documents this crate without and with `--cfg new`, and
//! expects a report for every module that is named `breaks_*`, and for no other.

macro_rules! cases {
    ($($name:ident { $($old:item)* } => { $($new:item)* })*) => {$(
        #[cfg(not(new))] pub mod $name { $($old)* }
        #[cfg(new)] pub mod $name { $($new)* }
    )*};
}

cases! {
    breaks_removed { pub fn f() {} } => {}
    breaks_signature { pub fn f(_: u8) {} } => { pub fn f(_: u16) {} }
    breaks_method { pub struct S; impl S { pub fn f() {} } } => { pub struct S; }
    breaks_variant { pub enum E { A } } => { pub enum E { A, B } }
    breaks_hidden_variant { pub enum E { A } } => { pub enum E { A, #[doc(hidden)] B } }
    breaks_field { pub struct S { pub a: u8 } } => { pub struct S { pub a: u8, pub b: u8 } }
    breaks_private_field { pub struct S { pub a: u8 } } => { pub struct S { pub a: u8, b: u8 } }
    breaks_tuple_field { pub struct S(pub u8); } => { pub struct S(pub u8, u8); }
    breaks_unit_struct { pub struct S; } => { pub struct S {} }
    breaks_variant_field { pub enum E { A {} } } => { pub enum E { A { a: u8 } } }
    breaks_unit_variant { pub enum E { A } } => { pub enum E { A { a: u8 } } }
    breaks_tuple_variant { pub enum E { A(u8) } } => { pub enum E { A(u8, u8) } }
    breaks_marked_enum { pub enum E { A } } => { #[non_exhaustive] pub enum E { A } }
    breaks_marked_struct { pub struct S {} } => { #[non_exhaustive] pub struct S {} }
    breaks_marked_variant { pub enum E { A } } => { pub enum E { #[non_exhaustive] A } }
    breaks_required_method { pub trait T {} } => { pub trait T { fn f(&self); } }
    breaks_lost_default { pub trait T { fn f() {} } } => { pub trait T { fn f(); } }
    breaks_dyn { pub trait T {} } => { pub trait T { fn f() {} } }
    breaks_lost_impl { #[derive(Clone)] pub struct S; } => { pub struct S; }
    breaks_send { pub struct S(u8); } => { pub struct S(std::sync::MutexGuard<'static, u8>); }
    breaks_sync { pub struct S(u8); } => { pub struct S(std::sync::mpsc::Receiver<u8>); }

    keeps_new_items { pub struct S; } => { #[derive(Clone)] pub struct S; impl S { pub fn f() {} } }
    keeps_const { pub fn f(a: u8) {} } => { pub const fn f(b: u8) {} }
    keeps_variant { #[non_exhaustive] pub enum E {} } => { #[non_exhaustive] pub enum E { A } }
    keeps_field { pub struct S { a: u8 } } => { pub struct S { a: u8, b: u8, pub c: u8 } }
    keeps_tuple_field { pub struct S(u8); } => { pub struct S(u8, u8); }
    keeps_defaults { pub trait T { fn f(); } } => { pub trait T { fn f() {} fn g() {} } }
    keeps_gained_send { pub struct S(*const u8); } => { pub struct S(u8); }
    keeps_moved { pub struct S; pub fn f(_: S) {} }
        => { mod private { pub struct S; } pub use private::S; pub fn f(_: S) {} }
    keeps_new_path { pub mod m { pub struct S; pub fn f(_: S) {} } }
        => { pub mod m { pub struct S; pub fn f(_: S) {} } pub use m::S; }
}
