//! A few short runs with partitions, so that `cargo test` includes the simulation. README.md has the long runs.

use std::process::Command;

/// Simulates 30 s of faults with these options, and expects that every check holds and that each of the faults has fired.
fn holds(options: &str, faults: &[&str]) {
    let options = format!("duration_ms=30000 mailings=0 {options}");
    let run = Command::new(env!("CARGO_BIN_EXE_semel-simulation")).args(["--options", &options]).output();
    let run = run.expect("Cargo has built the simulation");
    let report = String::from_utf8_lossy(&run.stdout);
    assert!(run.status.success(), "{report}{}", String::from_utf8_lossy(&run.stderr));
    let fired = report.split_whitespace().find_map(|word| word.strip_prefix("fired=")).expect("a report has the field");
    for fault in faults {
        let count = fired.split(',').find_map(|entry| entry.strip_prefix(fault)?.strip_prefix(':'));
        assert!(count.is_some_and(|count| count != "0"), "{fault} never fired: {report}");
    }
}

#[test]
fn three_nodes_survive_partitions_and_crashes() {
    holds("seed=1 nodes=3 operations=300 checkouts=0 functions=0 faults=partition:8,crash:6", &["partition", "crash"]);
}

#[test]
fn five_nodes_survive_partial_partitions() {
    holds("seed=2 nodes=5 operations=300 checkouts=0 functions=0 faults=one_way:8,bridge:6", &["one_way", "bridge"]);
}

#[test]
fn durable_functions_survive_partitions_and_pauses() {
    holds(
        "seed=3 nodes=3 operations=100 functions=3 faults=partition:8,client_pause:9",
        &["partition", "client_pause"],
    );
}
