//! What has happened in the life on this thread. Lives run in parallel, and only a failed one is printed.

use std::cell::RefCell;

thread_local! {
    pub static LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Adds a line, like `println!`.
macro_rules! trace {
    ($($argument:tt)*) => {
        $crate::history_model::trace::LINES.with_borrow_mut(|lines| lines.push(format!($($argument)*)))
    };
}
