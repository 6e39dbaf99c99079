//! The top of the subtree of a run: `<prefix>/run-<time>-<pid>`, and a number of parents below it.

use std::error::Error;
use std::sync::Arc;
use std::time::UNIX_EPOCH;
use std::{process, slice};

use ringkeeper_core::proto::ErrorCode;

use crate::clock::now_ns;
use crate::dial::{Control, Server};
use crate::options::Target;
use crate::pipeline::Pipeline;
use crate::progress::Progress;
use crate::recorder::Recorder;
use crate::request::parent_path;
use crate::results::Outcome;

pub struct SubtreeRoot {
    /// As the server knows it.
    pub root: String,
    /// As it is printed: without the chroot.
    pub name: String,
    /// The root, and the parts of the prefix that did not exist before, the outermost first.
    made: Vec<String>,
    parents: u32,
}

impl SubtreeRoot {
    pub fn make(servers: &[Server], target: &Target, parents: u32) -> Result<SubtreeRoot, Box<dyn Error>> {
        let name = format!("{}/run-{}-{}", target.prefix, UNIX_EPOCH.elapsed()?.as_millis(), process::id());
        let root = target.server_path(&name)?;
        let mut control = Control::open(servers, target.session_timeout)?;
        let mut made = Vec::new();
        create_with_ancestors(&mut control, target, &root, &mut made)?;
        for path in (0..parents).map(|parent| parent_path(&root, parent)) {
            match control.create(&path)? {
                0 => {}
                err => return Err(format!("creating {}: error {err}", target.client_path(&path)).into()),
            }
        }
        control.close()?;
        Ok(SubtreeRoot { root, name, made, parents })
    }

    /// The parents must be empty.
    pub fn remove(&self, servers: &[Server], target: &Target) -> Result<(), Box<dyn Error>> {
        let not_deleted = |why: String| format!("{} was not deleted: {why}", self.name);
        let mut control = Control::open(servers, target.session_timeout).map_err(|it| not_deleted(it.to_string()))?;
        let parents = (0..self.parents).map(|parent| parent_path(&self.root, parent));
        for path in parents.chain(self.made.iter().rev().cloned()) {
            match control.delete(&path)? {
                0 => {}
                // There is the subtree of another run.
                err if err == ErrorCode::NotEmpty.code() && path.len() < self.root.len() => break,
                err => return Err(not_deleted(format!("deleting {}: error {err}", target.client_path(&path))).into()),
            }
        }
        control.close()?;
        Ok(())
    }

    /// Removes the subtree, whichever znodes it has. It must have been made without parents.
    fn remove_with_content(&self, servers: &[Server], target: &Target) -> Result<(), Box<dyn Error>> {
        let delete_all = || -> Result<(), Box<dyn Error>> {
            let live = Arc::default();
            let mut pipeline = Pipeline::open(servers, target, slice::from_ref(&self.root))?;
            pipeline.recorder = Recorder::idle(Arc::clone(&live));
            let _progress = Progress::of_bulk("cleaning up", live, u64::MAX);
            pipeline.delete_all()?;
            let faults = pipeline.close()?;
            if faults.is_empty() { Ok(()) } else { Err(faults.describe().into()) }
        };
        delete_all().map_err(|why| format!("{} was not deleted: {why}", self.name))?;
        self.remove(servers, target)
    }

    /// Ends a run that has used a [`Pipeline`]: keeps the subtree or removes it, and notes that in the outcome.
    /// Without one, the run has failed, and nothing is kept.
    pub fn end(self, servers: &[Server], target: &Target, outcome: Option<&mut Outcome>) {
        let begin_ns = now_ns();
        let is_kept = target.keep && outcome.is_some();
        let removed = if is_kept { Ok(()) } else { self.remove_with_content(servers, target) };
        let is_kept = is_kept || removed.is_err();
        removed.unwrap_or_else(|error| eprintln!("ringkeeper-latency: {error}"));
        if let Some(outcome) = outcome {
            outcome.kept = is_kept.then_some(self.name);
            outcome.clean_up_ns = now_ns() - begin_ns;
        }
    }

    /// Like [`SubtreeRoot::remove`], after another error.
    pub fn discard(&self, servers: &[Server], target: &Target) {
        if let Err(error) = self.remove(servers, target) {
            eprintln!("ringkeeper-latency: {error}");
        }
    }
}

/// Tries the innermost first, because the client may lack the permission to create children further up.
fn create_with_ancestors(
    control: &mut Control,
    target: &Target,
    path: &str,
    made: &mut Vec<String>,
) -> Result<(), Box<dyn Error>> {
    let mut err = control.create(path)?;
    if err == ErrorCode::NoNode.code()
        && let Some((parent, _)) = path.rsplit_once('/')
    {
        create_with_ancestors(control, target, parent, made)?;
        err = control.create(path)?;
    }
    match err {
        0 => made.push(path.to_owned()),
        // Another run has begun at the same time.
        err if err == ErrorCode::NodeExists.code() => {}
        err => return Err(format!("creating {}: error {err}", target.client_path(path)).into()),
    }
    Ok(())
}
