//! Asks a node for the view of a request, and prints it. The words are the node's.

use semel_api::service::describe::{DESCRIBED_MAX, advice::quoted};
use semel_core::json::Json;

use super::subject::arguments;
use crate::cli::shared::{
    args::{Connection, Members},
    call::Node,
    failure::Failure,
    show::{self, elements, member, printable},
};

/// The most lines of a view, with its advice, unless all are asked for.
const LINES_MAX: usize = 20;
/// How many of them advice may take.
const ADVICE_LINES_MAX: usize = 9;

/// The views of those of these records that exist.
pub(crate) fn all(node: &Node, records: &[Json]) -> Result<Vec<Json>, Failure> {
    let pages = records.chunks(DESCRIBED_MAX).map(|page| ask(node, page, false));
    Ok(pages.collect::<Result<Vec<_>, _>>()?.concat())
}

/// The view of a record with all its entries, if it still exists.
pub(crate) fn of(node: &Node, record: &Json) -> Result<Option<Json>, Failure> {
    Ok(ask(node, &Vec::from_iter(record.member("record").cloned()), true)?.pop())
}

fn ask(node: &Node, records: &[Json], is_detailed: bool) -> Result<Vec<Json>, Failure> {
    let mut members = Members::default();
    members.value("records", Json::Array(records.to_vec()));
    members.flag("detailed", is_detailed);
    Ok(elements(&node.post("/v1/describe", &members.json(), 0)?.json, "views").to_vec())
}

/// Whether a view is of a call that waits for `continue --unknown-items`, or has one inside it. That advice comes first.
pub(crate) fn has_unknown_items(view: &Json) -> bool {
    let commands = elements(view, "advice").first().map_or(&[][..], |advice| elements(advice, "commands"));
    commands.iter().any(|command| member(command, "text").starts_with("semel continue --unknown-items"))
}

/// How a view or an entry has ended, and how it is doing if that differs.
fn state(entry: &Json) -> String {
    let mut words = vec![member(entry, "ending"), member(entry, "state_name")];
    words.retain(|word| !word.is_empty());
    words.dedup();
    words.join(", ")
}

fn name(entry: &Json) -> String {
    let indent = "  ".repeat(member(entry, "depth").parse::<usize>().unwrap_or(1).saturating_sub(1));
    let mark = if member(entry, "optional") == "true" { " (optional)" } else { "" };
    format!("{indent}{}{mark}", member(entry, "title"))
}

/// An inner call's entry says how to ask for that call.
fn note(entry: &Json) -> String {
    if member(entry, "kind") == "call" { format!("inner call: {}", arguments(entry)) } else { member(entry, "note") }
}

/// All entries as a table after an empty line, or nothing.
pub(crate) fn table(view: &Json) -> String {
    let row = |entry| vec![name(entry), state(entry), member(entry, "downstream_key"), note(entry)];
    let rows: Vec<_> = elements(view, "entries").iter().map(row).collect();
    let table = show::table_keeping(&["STEP", "NOTE"], &["STEP", "STATE", "DOWNSTREAM KEY", "NOTE"], &rows);
    if rows.is_empty() { String::new() } else { format!("\n{table}") }
}

/// How the user has named a request, so that the commands for it can do the same.
#[derive(Clone, Copy, Default)]
pub(crate) struct Naming<'a> {
    pub(crate) tenant: Option<&'a str>,
    /// A label that no other request has.
    pub(crate) label: Option<&'a str>,
}

impl Naming<'_> {
    /// The lines of each piece of advice.
    fn advice(self, view: &Json) -> Vec<Vec<String>> {
        let label = self.label.filter(|text| !text.starts_with('-') && printable(text) == *text);
        let tenant = self.tenant.map(|name| format!(" --tenant={}", quoted(name))).unwrap_or_default();
        let line = |command: &Json| {
            // `wake` takes no label in the place of a name.
            let label = label.filter(|_| member(command, "text") != "semel wake");
            let name = match (member(command, "record"), label) {
                (record, _) if record.is_empty() => String::new(),
                (record, Some(label)) if record == member(view, "record.record") => format!(" {}", quoted(label)),
                _ => format!(" {}", arguments(command)),
            };
            format!("  {:16} {}{tenant}{name}", member(command, "meaning") + ":", member(command, "text"))
        };
        let lines = |advice: &Json| {
            let [text, subject, hint] = ["text", "subject", "hint"].map(|name| member(advice, name));
            let text = if text.is_empty() { format!("For {subject}:") } else { text };
            let commands = elements(advice, "commands").iter().map(line);
            [text].into_iter().chain(commands).chain(Some(hint).filter(|hint| !hint.is_empty())).collect()
        };
        elements(view, "advice").iter().map(lines).collect()
    }

    /// Says on stderr what the state of a request means and what to do, unless it has ended well or is running.
    pub(crate) fn advise(self, connection: &Connection, view: &Json) {
        if !connection.json && !matches!(member(view, "state_name").as_str(), "completed" | "in progress") {
            eprintln!("\n{}", printable(&member(view, "summary")));
            self.advice(view).concat().iter().for_each(|line| eprintln!("{}", printable(line)));
        }
    }

    /// Says on stderr what the first of these calls waits for. They all [wait for that](has_unknown_items).
    pub(crate) fn advise_on_unknown_items(self, views: &[&Json]) {
        let Some(view) = views.first() else { return };
        eprintln!("\n{}", printable(&format!("{}: {}", member(view, "title"), member(view, "summary"))));
        self.advice(view).iter().take(1).flatten().for_each(|line| eprintln!("{}", printable(line)));
        if views.len() > 1 {
            eprintln!("Other calls wait for this decision too. With only a function's name, it covers all its calls.");
        }
    }

    /// Prints a request's state and steps, then `contents`, and on stderr the most urgent advice.
    pub(crate) fn tell(self, view: &Json, contents: &str) {
        let (mut advice, mut shown) = (self.advice(view).into_iter().peekable(), Vec::new());
        while let Some(lines) = advice.next_if(|lines| shown.len() + lines.len() < ADVICE_LINES_MAX) {
            shown.extend(lines);
        }
        shown.extend(advice.next().map(|_| "There is more to do: add --details.".to_owned()));
        let mut head = head(view);
        let record = view.member("record").unwrap_or(view);
        if record.member("step_of").is_none() {
            head.push(format!("Request: {}", arguments(record)));
        }
        // A provider knows a request with steps by the keys of those.
        if record.member("has_steps").is_none() {
            head.push(format!("Since: {}", member(record, "since")));
            head.extend(
                member(view, "ending")
                    .is_empty()
                    .then(|| format!("Downstream key: {}", member(record, "downstream_key"))),
            );
        }
        head.iter().for_each(|line| println!("{}", printable(line)));
        let room = LINES_MAX.saturating_sub(head.len() + shown.len() + usize::from(!shown.is_empty()));
        print!("{}{contents}", steps(elements(view, "entries"), room));
        if !shown.is_empty() {
            eprintln!("\n{}", shown.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n"));
        }
    }

    /// Prints all of a view, with the fields of its record after the summary.
    pub(crate) fn tell_all(self, view: &Json, record: &Json) {
        head(view).iter().for_each(|line| println!("{}", printable(line)));
        let mut fields = record.clone();
        if let Json::Object(members) = &mut fields {
            members.iter_mut().filter(|(name, _)| name == "state").for_each(|(_, word)| *word = state(view).into());
        }
        print!("\n{}", show::answer(&fields));
        let row = |event| ["at", "name", "what", "actor_name", "detail"].map(|path| member(event, path)).to_vec();
        let events: Vec<_> = elements(view, "events").iter().map(row).collect();
        print!("{}", table(view));
        if !events.is_empty() {
            print!("\n{}", show::table_keeping(&["DETAIL"], &["AT", "STEP", "EVENT", "BY", "DETAIL"], &events));
        }
        let advice = self.advice(view).concat();
        if !advice.is_empty() {
            eprintln!("\n{}", advice.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n"));
        }
    }
}

/// The lines that say what a view is of, and what has happened to that.
fn head(view: &Json) -> Vec<String> {
    let mut lines = vec![format!("{}: {}", member(view, "title"), state(view)), member(view, "summary")];
    for (caption, name) in [("What happened", "note"), ("Part of", "outer_title")] {
        lines.extend(view.member(name).and_then(Json::as_str).map(|text| format!("{caption}: {text}")));
    }
    lines
}

/// The entries in order, on at most this many lines. Completed ones give way first, starting with the deepest and the
/// earliest. No entry stays without the one that it is inside of.
fn steps(entries: &[Json], room: usize) -> String {
    let mut places: Vec<_> = (0..entries.len()).collect();
    if entries.len() > room {
        let mut ranks = Vec::new();
        let mut best = std::collections::BTreeMap::<usize, u8>::new();
        for (place, entry) in entries.iter().enumerate().rev() {
            let depth = member(entry, "depth").parse::<usize>().unwrap_or(1);
            let own = match member(entry, "state_name").as_str() {
                "held" | "items held" | "failing" => 0,
                "completed" | "finished" => 2,
                _ => 1,
            };
            let rank = best.remove(&(depth + 1)).map_or(own, |inside| inside.min(own));
            best.entry(depth).and_modify(|other| *other = rank.min(*other)).or_insert(rank);
            // Advice is about the first held entry, and the latest of the others tell most.
            ranks.push((rank, if rank == 0 { (0, place) } else { (depth, entries.len() - place) }, place));
        }
        ranks.sort_unstable();
        places = ranks.into_iter().take(room.saturating_sub(1)).map(|(.., place)| place).collect();
        places.sort_unstable();
    }
    let row = |entry| format!("  {}\t{}\t{}", printable(&name(entry)), state(entry), printable(&note(entry)));
    let rows = show::aligned(places.iter().map(|place| row(&entries[*place])));
    match entries.len() - places.len() {
        0 => rows,
        hidden => format!("{rows}  ({hidden} more: add --details)\n"),
    }
}
