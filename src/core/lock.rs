//! The mutex of the server, whose type says where it stands in the order of locks.
//!
//! A thread that holds a lock may take only locks of a higher [level]. So no threads wait for each other in a cycle.
//! Builds with test hooks check this at each acquisition, and panic at the first violation: a test need not hit the
//! timing of the deadlock. In other builds, this is the standard mutex without poisoning.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::sync::{self, PoisonError, TryLockError};

use crate::planted::HAS_TEST_HOOKS;

/// The levels, in the order in which a thread may take them.
pub mod level {
    /// The cached overview of the console, which is held while the shards are queried.
    pub const CONSOLE: u8 = 0;
    /// A search in the files of the event journal.
    pub const JOURNAL_SEARCH: u8 = 1;
    /// State that is updated from, or copied to, state behind a [`USUAL`] lock.
    pub const OUTER: u8 = 2;
    /// All others. Their holders take no other lock, except by logging.
    pub const USUAL: u8 = 3;
    /// The destinations of the server log.
    pub const LOG: u8 = 4;
}

const IS_CHECKED: bool = HAS_TEST_HOOKS || cfg!(test);

thread_local! {
    /// A bit for each level of which this thread holds a lock.
    static HELD_LEVELS: Cell<u8> = const { Cell::new(0) };
}

/// See the module. A panic ends the server or one HTTP request, so it does not make a lock unusable.
#[derive(Default, Debug)]
pub struct Mutex<T, const LEVEL: u8 = { level::USUAL }>(sync::Mutex<T>);

pub struct MutexGuard<'a, T, const LEVEL: u8 = { level::USUAL }>(sync::MutexGuard<'a, T>);

impl<T, const LEVEL: u8> Mutex<T, LEVEL> {
    pub const fn new(value: T) -> Mutex<T, LEVEL> {
        Mutex(sync::Mutex::new(value))
    }

    /// In builds with test hooks, panics if this thread holds a lock of the same or a higher level.
    #[track_caller]
    pub fn lock(&self) -> MutexGuard<'_, T, LEVEL> {
        Self::check_order();
        MutexGuard::new(self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// `None` if another thread holds the lock. Panics like [`Mutex::lock`].
    #[track_caller]
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T, LEVEL>> {
        Self::check_order();
        match self.0.try_lock() {
            Ok(guard) => Some(MutexGuard::new(guard)),
            Err(TryLockError::Poisoned(error)) => Some(MutexGuard::new(error.into_inner())),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    #[track_caller]
    fn check_order() {
        if IS_CHECKED && let Some(highest) = HELD_LEVELS.get().checked_ilog2() {
            assert!(highest < u32::from(LEVEL), "a lock of level {LEVEL} is taken under one of level {highest}");
        }
    }
}

impl<'a, T, const LEVEL: u8> MutexGuard<'a, T, LEVEL> {
    fn new(guard: sync::MutexGuard<'a, T>) -> MutexGuard<'a, T, LEVEL> {
        if IS_CHECKED {
            HELD_LEVELS.set(HELD_LEVELS.get() | (1 << LEVEL));
        }
        MutexGuard(guard)
    }
}

impl<T, const LEVEL: u8> Drop for MutexGuard<'_, T, LEVEL> {
    fn drop(&mut self) {
        if IS_CHECKED {
            HELD_LEVELS.set(HELD_LEVELS.get() & !(1 << LEVEL));
        }
    }
}

impl<T, const LEVEL: u8> Deref for MutexGuard<'_, T, LEVEL> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T, const LEVEL: u8> DerefMut for MutexGuard<'_, T, LEVEL> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_are_taken_in_ascending_order_and_released_in_any() {
        let outer: Mutex<u8, { level::OUTER }> = Mutex::new(1);
        let usual: Mutex<u8> = Mutex::new(2);
        let first = outer.lock();
        let second = usual.lock();
        drop(first);
        drop(second);
        assert_eq!(*outer.lock() + *usual.lock(), 3);
    }

    #[test]
    #[should_panic(expected = "a lock of level 3 is taken under one of level 3")]
    fn two_usual_locks_are_not_held_together() {
        let [first, second]: [Mutex<()>; 2] = Default::default();
        let _held = (first.lock(), second.lock());
    }

    #[test]
    #[should_panic(expected = "a lock of level 2 is taken under one of level 3")]
    fn an_outer_lock_is_not_taken_under_a_usual_one() {
        let outer: Mutex<(), { level::OUTER }> = Mutex::default();
        let usual: Mutex<()> = Mutex::default();
        let _held = (usual.lock(), outer.lock());
    }
}
