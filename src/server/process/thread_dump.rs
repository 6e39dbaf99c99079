//! The answer to SIGQUIT, with which operators ask a JVM for a thread dump.
//!
//! The kernel reports the states, so this works for hung threads too, and interrupts none.

use std::fs;
use std::path::Path;

/// Logs one line for each thread. They are warnings, so that a quiet log has them too.
pub fn log() {
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let threads: Vec<String> = tasks.filter_map(|task| describe(&task.path())).collect();
    tracing::warn!("Full thread dump after SIGQUIT: {} threads. The server continues", threads.len());
    for thread in threads {
        tracing::warn!("{thread}");
    }
}

/// `None` if the thread has ended. The formats are those of proc(5).
fn describe(task: &Path) -> Option<String> {
    let read = |name| fs::read_to_string(task.join(name)).unwrap_or_default();
    let stat = read("stat");
    let (id, rest) = stat.split_once(" (")?;
    let (name, fields) = rest.rsplit_once(") ")?;
    let fields: Vec<&str> = fields.split(' ').collect();
    let ticks: u64 = fields.get(11..13)?.iter().filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    let cpu_ms = ticks * 1000 / rustix::param::clock_ticks_per_second();
    let state = match fields[0] {
        "R" => "running",
        "S" => "waiting",
        "D" => "blocked, usually by the disk",
        other => other,
    };
    let place = match read("wchan").as_str() {
        "" | "0" => String::new(),
        function => format!(", in the kernel's {function}"),
    };
    Some(format!("Thread \"{name}\" tid={id} cpu={cpu_ms}ms: {state}{place}"))
}
