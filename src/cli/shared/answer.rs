//! Prints a node's answer: for a person, or unchanged with `--json`.

use semel_core::json::Json;

use super::{
    args::Connection,
    call::{Answer, Node},
    failure::Failure,
    show,
};

/// Prints the answer: as it came, or for people.
pub(crate) fn print(connection: &Connection, answer: &Answer) {
    if connection.json {
        println!("{}", show::json(&String::from_utf8_lossy(&answer.text)));
    } else {
        print!("{}", show::answer(&answer.json));
    }
}

/// Asks once and prints the answer.
pub(crate) fn ask(connection: &Connection, path: &str, request: &Json) -> Result<(), Failure> {
    let answer = Node::of(connection)?.post(path, request, 0)?;
    print(connection, &answer);
    Ok(())
}

/// A comment for people, on stderr, so that stdout holds the answer alone.
pub(crate) fn note(connection: &Connection, text: &str) {
    if !connection.json {
        eprintln!("\n{}", show::printable(text));
    }
}

/// The records on one page of a listing.
pub(crate) fn records_of(answer: &Json) -> &[Json] {
    show::elements(answer, "records")
}
