//! The only source of random numbers. Clippy rejects the functions of `rand` that bypass it.
//!
//! Numbers come from a cryptographically secure generator that the operating system seeds. A test or simulator can
//! [`replace`] it for its own thread, as it can pause Tokio's clock for its own runtime.

use std::cell::RefCell;

use rand::{
    Rng as _, RngCore,
    distr::{
        Distribution, StandardUniform,
        uniform::{SampleRange, SampleUniform},
    },
};

thread_local! {
    static REPLACEMENT: RefCell<Option<Box<dyn RngCore>>> = const { RefCell::new(None) };
}

/// Any value of an integer type, or a float in `0.0..1.0`.
#[must_use]
pub fn any<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    draw(|generator| generator.random())
}

/// A value in a range.
///
/// # Panics
///
/// The range is empty.
#[must_use]
pub fn within<T: SampleUniform>(range: impl SampleRange<T>) -> T {
    draw(|generator| generator.random_range(range))
}

fn draw<T>(sample: impl FnOnce(&mut dyn RngCore) -> T) -> T {
    REPLACEMENT.with_borrow_mut(|replacement| match replacement {
        Some(generator) => sample(generator.as_mut()),
        #[expect(clippy::disallowed_methods, reason = "the one place that uses the system's generator")]
        None => sample(&mut rand::rng()),
    })
}

/// Takes this thread's random numbers from `generator` until the returned guard is dropped.
///
/// ```
/// use rand::{SeedableRng as _, rngs::StdRng};
///
/// let first_of = |seed| {
///     let _guard = random::replace(StdRng::seed_from_u64(seed));
///     (random::any::<u128>(), random::within(0..1_000))
/// };
/// assert_eq!(first_of(7), first_of(7));
/// assert_ne!(first_of(7), first_of(8));
/// ```
pub fn replace(generator: impl RngCore + 'static) -> Guard {
    Guard { previous: REPLACEMENT.replace(Some(Box::new(generator))) }
}

/// Restores the previous generator of its thread when it is dropped.
#[must_use = "the generator is replaced only while the guard exists"]
pub struct Guard {
    previous: Option<Box<dyn RngCore>>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        REPLACEMENT.set(self.previous.take());
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn a_replacement_affects_only_its_thread_and_ends_with_its_guard() {
        let mut seeded = StdRng::seed_from_u64(1);
        let guard = replace(seeded.clone());
        let expected: [u128; 3] = std::array::from_fn(|_| seeded.random());
        assert_ne!(std::thread::spawn(any::<u128>).join().unwrap(), expected[0]);
        assert_eq!(any::<u128>(), expected[0]);
        drop(replace(StdRng::seed_from_u64(2)));
        assert_eq!(any::<u128>(), expected[1], "the outer replacement continues");
        drop(guard);
        assert_ne!(any::<u128>(), expected[2]);
    }
}
