//! Bug injection. Bugs known from other systems are enabled one at a time, and the simulator must
//! find each of them. This shows that it could find real ones.
//!
//! A line starting with `inject_bug!` breaks the correct code next to it. Readers can skip these
//! lines: they are only compiled with the `seeded-bugs` feature, which only tests enable.

#[cfg(feature = "seeded-bugs")]
mod bugs;

#[cfg(feature = "seeded-bugs")]
pub use bugs::{Bug, ODD_NODE};

/// Injects a bug if it is enabled on the owner and the optional condition holds:
///
/// - `inject_bug!(self, Name, value = wrong)` overrides a variable;
/// - `inject_bug!(self, Name && condition, deed)` runs an expression, which may return.
///
/// `inject_bug!(return wrong)` returns the value of `wrong` unless it is `None`.
/// `inject_bug!(deed)` runs regardless of which bug is enabled.
#[macro_export]
macro_rules! inject_bug {
    ($owner:expr, $bug:ident $(&& $condition:expr)?, $value:ident = $wrong:expr) => {
        #[cfg(feature = "seeded-bugs")]
        let $value = if $owner.bug == Some($crate::injected_bugs::Bug::$bug)
            $(&& $condition)?
        {
            $wrong
        } else {
            $value
        };
    };
    ($owner:expr, $bug:ident $(&& $condition:expr)?, $deed:expr) => {
        #[cfg(feature = "seeded-bugs")]
        if $owner.bug == Some($crate::injected_bugs::Bug::$bug) $(&& $condition)? {
            $deed;
        }
    };
    (return $wrong:expr) => {
        #[cfg(feature = "seeded-bugs")]
        if let Some(wrong) = $wrong {
            return wrong;
        }
    };
    ($deed:expr) => {
        #[cfg(feature = "seeded-bugs")]
        $deed;
    };
}
