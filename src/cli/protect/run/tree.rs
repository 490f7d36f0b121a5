//! Finds and signals the descendants of this process.
//!
//! On Linux this process becomes a child subreaper (see prctl(2)), so no descendant can leave the tree. Elsewhere
//! orphans pass to init, and are recognised only by the process groups that earlier scans have seen.

use std::{
    collections::HashSet,
    fs, io,
    process::{Command, Stdio},
};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};

/// Whether every descendant is found.
pub(super) const IS_COMPLETE: bool = cfg!(target_os = "linux");

#[derive(Clone, Copy, Debug, PartialEq)]
struct Process {
    id: i32,
    parent: i32,
    group: i32,
}

#[derive(Default)]
pub(super) struct Tree {
    /// Children that were inherited from a shell, such as the `tee` in `exec semel run … > >(tee log)`.
    unrelated: HashSet<i32>,
    /// The process groups that descendants have created. Unused on Linux.
    groups: HashSet<i32>,
}

impl Tree {
    /// Tracks the processes that are started from now on.
    pub(super) fn track() -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        {
            if fs::read_link("/proc/self").ok() != Some(std::process::id().to_string().into()) {
                return Err(io::Error::other("/proc must be mounted for this PID namespace"));
            }
            rustix::process::set_child_subreaper(Some(getpid()))?;
        }
        let unrelated = Self::default().scan()?.iter().map(|process| process.id).collect();
        Ok(Self { unrelated, groups: HashSet::new() })
    }

    /// Remembers the group of a child that may exit before the first scan.
    pub(super) fn add_group(&mut self, leader: Pid) {
        self.groups.extend((!IS_COMPLETE).then(|| leader.as_raw_pid()));
    }

    /// The descendants, zombies included, with parents before their children.
    fn scan(&mut self) -> io::Result<Vec<Process>> {
        let found = self.descendants(getpid().as_raw_pid(), if IS_COMPLETE { read_proc()? } else { run_ps()? });
        if !IS_COMPLETE {
            self.remember_groups(&found);
        }
        Ok(found)
    }

    fn descendants(&self, root: i32, mut all: Vec<Process>) -> Vec<Process> {
        all.retain(|process| !self.unrelated.contains(&process.id));
        let (mut found, mut parents) = (Vec::new(), HashSet::from([root]));
        while !parents.is_empty() {
            let belongs =
                |process: &mut Process| parents.contains(&process.parent) || self.groups.contains(&process.group);
            let generation: Vec<_> = all.extract_if(.., belongs).collect();
            parents = generation.iter().map(|process| process.id).collect();
            found.extend(generation);
        }
        found
    }

    /// An empty group is forgotten, because its id can be reused.
    fn remember_groups(&mut self, found: &[Process]) {
        let is_own = |process: &&Process| process.id == process.group || self.groups.contains(&process.group);
        self.groups = found.iter().filter(is_own).map(|process| process.group).collect();
    }

    pub(super) fn is_empty(&mut self) -> bool {
        self.scan().is_ok_and(|found| found.is_empty())
    }

    fn ids(&mut self, except_group: Option<i32>) -> Vec<Pid> {
        let found = self.scan().unwrap_or_default().into_iter().filter(|process| Some(process.group) != except_group);
        found.filter_map(|process| Pid::from_raw(process.id)).collect()
    }

    pub(super) fn signal(&mut self, signal: Signal, except_group: Option<i32>) {
        send(&self.ids(except_group), signal);
    }

    /// Kills the descendants, and returns them. They may have forked meanwhile, so repeat it until there are none.
    pub(super) fn kill(&mut self) -> Vec<Pid> {
        let ids = self.ids(None);
        // All stop first, so that none takes the death of another for the end of its input.
        send(&ids, Signal::STOP);
        send(&ids, Signal::KILL);
        ids
    }

    /// One round of [`kill`](Self::kill) for a caller that needs no exit status. True if no descendant is left.
    pub(super) fn kill_and_reap(&mut self) -> bool {
        for id in self.kill() {
            // It fails for a grandchild, which is a child by the next round.
            let _ = waitpid(Some(id), WaitOptions::NOHANG);
        }
        self.is_empty()
    }
}

fn send(ids: &[Pid], signal: Signal) {
    for id in ids {
        // The process has ended, or it belongs to another user and the next scan finds it again.
        let _ = kill_process(*id, signal);
    }
}

fn read_proc() -> io::Result<Vec<Process>> {
    let ids = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    Ok(ids.filter_map(|id| parse_stat(id, &fs::read(format!("/proc/{id}/stat")).ok()?)).collect())
}

/// `ID (NAME) STATE PARENT GROUP …`, where the name can hold any bytes.
fn parse_stat(id: i32, stat: &[u8]) -> Option<Process> {
    let after_name = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    let mut numbers = after_name.split_whitespace().skip(1).map_while(|field| field.parse().ok());
    Some(Process { id, parent: numbers.next()?, group: numbers.next()? })
}

fn run_ps() -> io::Result<Vec<Process>> {
    let columns = ["-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid="];
    let ps = Command::new("/bin/ps").args(columns).stdout(Stdio::piped()).spawn()?;
    let own_id = Pid::from_child(&ps).as_raw_pid();
    let output = ps.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("ps ended with {}", output.status)));
    }
    let parse = |line: &str| {
        let mut numbers = line.split_whitespace().map_while(|field| field.parse().ok());
        Some(Process { id: numbers.next()?, parent: numbers.next()?, group: numbers.next()? })
    };
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(parse).filter(|found| found.id != own_id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn no_name_hides_a_process(start: Vec<u8>, end: Vec<u8>) {
            let stat = [b"7 (", &start[..], b") S 1 1 ", &end[..], b") R 5 6 1 0 -1\n"].concat();
            assert_eq!(parse_stat(7, &stat), Some(Process { id: 7, parent: 5, group: 6 }));
        }
    }

    #[test]
    fn without_a_subreaper_orphans_are_found_by_the_groups_that_the_job_created() {
        let mut tree = Tree::default();
        let mut scan = |all: &[(i32, i32, i32)]| {
            let found =
                tree.descendants(10, all.iter().map(|&(id, parent, group)| Process { id, parent, group }).collect());
            tree.remember_groups(&found);
            found.iter().map(|process| process.id).collect::<Vec<_>>()
        };
        let shell = (5, 1, 5);
        assert_eq!(scan(&[shell, (13, 12, 12), (12, 11, 12), (11, 10, 5)]), [11, 12, 13]);
        assert_eq!(scan(&[shell, (13, 1, 12)]), [13]);
        assert!(scan(&[shell]).is_empty());
        assert!(scan(&[shell, (12, 1, 12)]).is_empty(), "the id was reused");
    }
}
