//! How many rows the evaluation of a claim reads from the engine.

use semel_records::rules::claim::{decide, would_change};

use super::*;

#[test]
fn a_replay_reads_its_head_once_and_its_body_once() {
    let engine = Arc::new(OnDisk::new(&Arc::default(), 0));
    let (store, now) = (Records::open(engine.clone()).unwrap(), Time(1_000_001));
    let large = outcome(u8::MAX);
    assert!(large.body_bytes > limits::INLINE_BODY_BYTES_MAX);
    // The opening entry takes positions 1 to 4 and the sweep takes 5, so the claim's fence is 6.
    let commands = [claim_of(record(1), 1, None), owner(1, 6, OwnerAction::Complete(large))].map(Arc::new).into();
    for (index, entry) in (1..).zip([opening(), Entry { time: now, commands }]) {
        for applied in store.apply(Mark { index, ..Mark::default() }, Some(&entry)) {
            applied.answer.unwrap();
        }
    }
    store.flush().unwrap();
    let logged = claim_of(record(1), 1, None);
    let Command::Claim(retry) = logged.command() else { unreachable!() };

    let rows_read = || engine.rows_read.swap(0, Ordering::Relaxed);
    rows_read();
    assert_eq!((would_change(&*store.read(), &retry, now), rows_read()), (false, 1));
    assert_eq!((decide(&*store.read(), &retry, now).is_ok(), rows_read()), (true, 1));
}
