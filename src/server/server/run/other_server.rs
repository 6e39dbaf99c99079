//! Finds a running Apache server that uses the same directory. Such a server takes no lock.

use std::fs;
use std::path::{Path, PathBuf};

/// A process that has a log of Apache in this directory open for writing, and the file. Finds only processes that this
/// user may look at.
pub fn writing_to(log_dir: &Path) -> Option<(u32, PathBuf)> {
    let dir = log_dir.canonicalize().ok()?;
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let numbers = processes.filter_map(|process| process.file_name().to_str()?.parse().ok());
    numbers.filter(|process| *process != std::process::id()).find_map(|process| Some((process, log_of(process, &dir)?)))
}

fn log_of(process: u32, dir: &Path) -> Option<PathBuf> {
    let is_log = |path: &Path| {
        let name = path.file_name().and_then(|name| name.to_str());
        path.parent() == Some(dir) && name.is_some_and(|name| name.starts_with("log."))
    };
    fs::read_dir(format!("/proc/{process}/fd")).ok()?.flatten().find_map(|descriptor| {
        let path = fs::read_link(descriptor.path()).ok().filter(|path| is_log(path))?;
        let info = fs::read_to_string(format!("/proc/{process}/fdinfo/{}", descriptor.file_name().to_str()?)).ok()?;
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"))?;
        // Programs that follow the log only read it.
        let writes = u32::from_str_radix(flags.trim(), 8).is_ok_and(|flags| flags & 0o3 != 0);
        writes.then_some(path)
    })
}
