//! The product's small limits, which the build script has collected from their declarations.

use sprawl_core::small_limits::{self, Amount};

macro_rules! limits {
    ($($variant:ident: $name:literal, $values:expr;)*) => {
        /// The name of a small limit, as `PullReads` for `pull-reads`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Limit {
            $($variant,)*
        }

        /// Each limit, and the values that a seed chooses from.
        pub(crate) const CHOICES: &[(Limit, &[u64])] = &[$((Limit::$variant, &$values),)*];

        const NAMES: &[&str] = &[$($name,)*];
    };
}

include!(concat!(env!("OUT_DIR"), "/limits.rs"));

impl Limit {
    /// The name in the product and in a plan.
    pub(crate) fn name(self) -> &'static str {
        NAMES[self as usize]
    }

    /// Returns `normal`, unless this thread has a lower value.
    pub(crate) fn get<T: Amount>(self, normal: T) -> T {
        small_limits::Limit::new(normal, self.name(), &[]).get()
    }

    /// Whether this limit is shrunk on this thread, and an amount has reached it.
    pub(crate) fn was_reached(self) -> bool {
        self.times_reached() > 0
    }

    pub(crate) fn times_reached(self) -> u64 {
        small_limits::times_reached(self.name())
    }
}
