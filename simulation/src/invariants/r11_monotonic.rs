//! R11: fences strictly increase, across all records and restores, and cluster time never decreases. A fence is the log
//! position of its grant.

use super::{Broken, Checked, Evidence, Names, granted};

pub fn check(evidence: &Evidence, names: &Names) -> Checked {
    let (mut position, mut now, mut fence) = (0, 0, 0);
    for (command, applied, _) in evidence.commands() {
        let about = command.record().and_then(|record| names.name(record));
        let index = applied.index.0;
        if command.is_restore() {
            // The time that a lost cluster had reached is lost with it, but for that of its backup.
            let backup = evidence.backup_of(index);
            now = evidence.steps.iter().filter(|step| step.position <= backup).map(|step| step.time).max().unwrap_or(0);
        }
        if index <= position {
            return Err(Broken::of("R11", about, format!("position {index} after {position}")));
        }
        if applied.now.0 < now {
            let detail = format!("cluster time went back from {now} to {} at position {index}", applied.now.0);
            return Err(Broken::of("R11", about, detail));
        }
        (position, now) = (index, applied.now.0);
        if let Some(new) = granted(applied) {
            if new.fence().0 != index || new.fence().0 <= fence {
                let detail = format!("fence {} at position {index}, after fence {fence}", new.fence().0);
                return Err(Broken::of("R11", about, detail));
            }
            fence = new.fence().0;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::made::{self, Made};

    #[test]
    fn time_or_positions_that_go_back_are_found() {
        let mut made = Made::new();
        let name = made::name("a");
        let fence = made.claim(made::claim(&name, 1, 1), &name).expect("it is new");
        made.complete(&name, fence, "done");
        let good = made.evidence();
        assert_eq!(check(&good, &Names::default()), Ok(()));
        let mut back = good.clone();
        back.steps.last_mut().expect("the report").commands[0].1.now.0 -= 10;
        assert!(check(&back, &Names::default()).is_err());
        let mut back = good;
        back.steps.swap(3, 4);
        assert!(check(&back, &Names::default()).is_err());
    }
}
