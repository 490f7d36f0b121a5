//! `semel resolve --file`: asks the node what the rules in [`semel_api::settle`] need, and shows their plan.

use std::{fs::File, io::Read, path::Path, time::UNIX_EPOCH};

use clap::Args;
use semel_api::settle::{
    self, Draft, Matching, Mistakes, Options, Outcome, Page, Plan, Ran, Selection, Source, Wording, parse_time,
};
use semel_core::{
    id::{Operation, RecordId, Time},
    json::Json,
};
use semel_runtime::clock::{Clock, SystemClock};

use super::{Resolve, lost, plan_file};
use crate::cli::{
    settle::queue::{self, Filters},
    shared::{
        args::{Members, pair, read_input},
        call::Node,
        failure::Failure,
        show::{self, printable},
    },
};

/// The most items of `steps.each` that a list names. Requests and steps are all named.
const ITEMS_NAMED_MAX: usize = 5;

#[derive(Debug, Args)]
#[command(next_help_heading = "Many records")]
pub(super) struct FromFile {
    /// CSV file of verdicts, or a provider's export of what ran. Shows a dry run and writes a plan, but changes nothing.
    #[arg(long, value_name = "CSV", conflicts_with_all = ["operation", "key", "apply", "no_effect", "unknown",
        "check_again_at", "basis", "version", "valid_until", "actor"])]
    pub(super) file: Option<String>,
    /// Apply the plan of a dry run. Repeat the command to resume.
    #[arg(long, value_name = "PLAN", conflicts_with_all = ["operation", "key", "verdict", "check_again_at", "basis",
        "version", "evidence", "service", "principal", "status", "content_type", "header", "valid_until"])]
    pub(super) apply: Option<String>,
    /// Where to write the plan. Default: the file's name with .plan added.
    #[arg(long, value_name = "PLAN")]
    plan: Option<String>,
    /// The column that names each request: key=COLUMN, downstream_key=COLUMN (also as a UUID) or label.NAME=COLUMN.
    /// A step goes by the key and labels of its request.
    #[arg(long = "match", value_name = "FIELD=COLUMN")]
    matching: Option<Matching>,
    /// The file's encoding, e.g. windows-1252 or gbk. Default: UTF-8, or what its byte-order mark says.
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
    /// The rows of a provider's export that took effect: `all`, or a column with its values, e.g. status=paid,settled.
    /// Other rows' records stay held. Repeat it if a second column must match too. "" is an empty cell.
    #[arg(long, value_name = "COLUMN=VALUES|all")]
    ran: Vec<Ran>,
    /// Rows that say nothing about whether a request took effect, e.g. type=adjustment. Can be repeated.
    #[arg(long, value_name = "COLUMN=VALUES", value_parser = pair)]
    ignore: Vec<(String, String)>,
    /// Free the selected records that the provider's export lacks. Needs --since (its start), --as-of and --rows.
    /// Every row that ran must match a record, or be excluded with --ignore.
    #[arg(long)]
    rest_no_effect: bool,
    /// The time up to which the file is complete: when it was made, less the provider's reporting delay.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    as_of: Option<Time>,
    /// The number of rows according to the provider. Detects a file that was cut off.
    #[arg(long, value_name = "N")]
    rows: Option<usize>,
    /// Only records of this operation.
    #[arg(long = "operation", value_name = "OP")]
    only_operation: Option<String>,
    #[command(flatten)]
    filters: Filters,
}

/// The arguments that would be ignored without `--file`.
pub(super) const NEED_FILE: [&str; 13] = [
    "plan",
    "matching",
    "encoding",
    "ran",
    "ignore",
    "rest_no_effect",
    "as_of",
    "rows",
    "only_operation",
    "reason",
    "label",
    "since",
    "until",
];

/// A step's record has the step's name as its operation.
fn listed_operation(command: &Resolve) -> Option<&str> {
    command.step.as_deref().or(command.many.only_operation.as_deref())
}

pub(super) fn run(command: &Resolve, path: &str) -> Result<(), Failure> {
    let plan_path = command.many.plan.clone().unwrap_or_else(|| format!("{path}.plan"));
    // If this dry run fails, an earlier plan must not pass for its result.
    plan_file::remove(&plan_path)?;
    let in_file = |mistakes: Mistakes| {
        Failure::Usage(Vec::from_iter(mistakes.iter().map(|(_, error)| format!("{path}: {error}"))).join("\n"))
    };
    let (bytes, written_at) = read(path).map_err(|error| Failure::Usage(format!("{path}: {error}")))?;
    let source = Source::read(&bytes, options(command, path, written_at)?).map_err(in_file)?;

    let node = Node::of(&command.connection)?.stateless();
    let cluster_id = node.cluster_id();
    let query = |state: Option<&str>, operation: Option<&str>, principal: Option<&str>| {
        let mut query = Members::default();
        query.opt_text("tenant", command.tenant.as_deref());
        query.opt_text("principal", principal);
        query.opt_text("state", state);
        query.opt_text("operation", operation);
        query.texts("services", if state.is_some() { &command.service } else { &[] });
        query
    };
    // The store doesn't select a step by the operation or principal of its request.
    let records = queue::all(&node, || query(Some("indeterminate"), None, None), |record| source.is_about(record))?;
    let quarantine = queue::quarantine(&node, query(Some("indeterminate"), listed_operation(command), None))?;
    let mut draft = Draft::new(source, records, quarantine).map_err(in_file)?;
    while let Some((wanted, cursor)) = draft.wanted_page() {
        let query = match wanted {
            Page::Completed(name) => query(Some("completed"), Some(name.as_str()), command.principal.as_deref()),
            Page::All(name) => query(None, name.as_ref().map(Operation::as_str), None),
        };
        let (records, cursor) = queue::page(&node, query, cursor.as_deref())?;
        draft.take_page(&records, cursor);
    }
    draft.take_keys(lost::look_up(&node, command.tenant.as_deref(), &draft.wanted_keys())?);
    let plan = draft.plan().map_err(in_file)?;

    let plan_path = (plan.verdicts() > 0).then_some(plan_path);
    if let Some(plan_path) = &plan_path {
        let unknown = || Failure::Unreachable("the node did not say which cluster it is in; try again".to_owned());
        plan_file::write(plan_path, &cluster_id.ok_or_else(unknown)?, command.tenant.as_deref(), &plan)?;
    }
    if command.connection.json {
        println!("{}", show::json(&as_json(&plan, plan_path).to_text()));
    } else {
        print!("{}", as_text(&plan, path, plan_path));
    }
    if plan.problem_count > 0 { Err(Failure::Differ) } else { Ok(()) }
}

/// Enough of the file to tell that it is too large, and when it was last written.
fn read(path: &str) -> std::io::Result<(Vec<u8>, Time)> {
    let (file, mut bytes) = (File::open(path)?, Vec::new());
    (&file).take(settle::FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    let metadata = file.metadata()?;
    let modified = metadata.modified()?.duration_since(UNIX_EPOCH).ok().filter(|_| metadata.is_file());
    let modified = modified.and_then(|since| u64::try_from(since.as_millis()).ok()).map(Time);
    let now = SystemClock::default().wall();
    Ok((bytes, modified.map_or(now, |modified| modified.min(now))))
}

fn options(command: &Resolve, path: &str, written_at: Time) -> Result<Options, Failure> {
    let (many, details) = (&command.many, &command.outcome);
    // This refuses a header that is given twice.
    details.json(None)?;
    let outcome =
        command.completed.as_ref().and_then(Option::as_deref).map(read_input).transpose()?.map(|body| Outcome {
            status: details.status,
            content_type: details.content_type.clone(),
            headers: details.header.iter().cloned().collect(),
            body,
        });
    Ok(Options {
        file_name: Path::new(path).file_name().unwrap_or_default().to_string_lossy().into_owned(),
        written_at,
        evidence: command.evidence.clone().unwrap_or_default(),
        matching: many.matching.clone(),
        encoding: many.encoding.clone(),
        ran: many.ran.clone(),
        ignore: many.ignore.clone(),
        frees_rest: many.rest_no_effect,
        rows: many.rows,
        as_of: many.as_of,
        outcome,
        selection: Selection {
            step_of: command.step.as_ref().and(many.only_operation.clone()),
            ..many.filters.selection()
        },
        operation: queue::operation(listed_operation(command))?,
        principal: command.principal.clone(),
        headings_line: None,
        wording: Wording::Flags,
    })
}

/// The records' titles, with a count in the place of most items.
fn named<'a>(plan: &Plan, records: impl IntoIterator<Item = &'a RecordId>) -> String {
    let (items, others): (Vec<_>, Vec<_>) = records.into_iter().map(|id| plan.subject(id)).partition(|it| it.is_item);
    let more = items.len().checked_sub(ITEMS_NAMED_MAX).filter(|more| *more > 0);
    let titles = others.iter().chain(items.iter().take(ITEMS_NAMED_MAX)).map(|subject| subject.title.clone());
    Vec::from_iter(titles.chain(more.map(|more| format!("and {more} more (--json lists them)")))).join(", ")
}

fn as_text(plan: &Plan, path: &str, plan_path: Option<String>) -> String {
    let mut text = format!("Dry run: {}.\n", plan.headline());
    if plan.problem_count > 0 {
        text += &format!("Rows with a problem: {}. They are listed at the end.\n", plan.problem_count);
    }
    let rows = plan
        .groups
        .iter()
        .map(|(group, counts)| counts.iter().map(usize::to_string).chain([group.to_string()]).collect::<Vec<_>>());
    text +=
        &format!("\n{}\n", show::table(&["COMPLETED", "NO EFFECT", "STAY HELD", "OPERATION"], &Vec::from_iter(rows)));
    text += &format!("Rows: {}, of which {} match no held record.\n", plan.rows, plan.unmatched);
    let kinds: Vec<_> = plan
        .kinds
        .iter()
        .map(|(rows, kind, meaning)| vec![rows.to_string(), meaning.text().to_owned(), kind.to_owned()])
        .collect();
    if !kinds.is_empty() {
        text += &format!("\n{}", show::table(&["ROWS", "MEANING", "KIND"], &kinds));
    }
    let (completed, freed): (Vec<_>, Vec<_>) = plan.entries.iter().partition(|entry| entry.outcome.is_some());
    let (items, replayed): (Vec<_>, Vec<_>) = completed.into_iter().partition(|entry| plan.subject(&entry.id).is_item);
    let mut lines = Vec::from_iter(replayed.iter().filter_map(|entry| {
        let (status, body) = entry.replay()?;
        let subject = plan.subject(&entry.id);
        Some(match subject.returns_value {
            true => format!("{} will return {body}", subject.title),
            false => format!("{} will replay status {status} with {body}", subject.title),
        })
    }));
    for (what, entries) in [("These items are completed", items), ("These will run again", freed)] {
        let records = entries.iter().map(|entry| &entry.id);
        lines.extend((!entries.is_empty()).then(|| format!("{what}: {}", named(plan, records))));
    }
    lines.extend(plan.left.iter().map(|(why, records)| {
        format!("Held ({}): {}: {}", records.len(), why.text(Wording::Flags), named(plan, records))
    }));
    lines.extend(plan.notes());
    lines.extend(plan.lost.iter().map(|lost| match lost.principal.as_str() {
        "" => format!("  key {} of {}", lost.key, lost.operation),
        principal => format!("  key {} of {} (principal {principal})", lost.key, lost.operation),
    }));
    lines.extend(plan.problems.iter().map(|(line, problem)| format!("{path}, line {line}: {problem}")));
    if plan.problem_count > plan.problems.len() {
        lines.push(format!("There are {} more problems.", plan.problem_count - plan.problems.len()));
    }
    lines.extend(plan.warning.iter().map(|warning| format!("Warning: {warning}")));
    lines.push(match plan_path {
        Some(plan_path) => {
            format!(
                "Nothing has changed yet. To apply this plan: semel resolve --apply {}",
                plan_file::quoted(&plan_path)
            )
        }
        None => "There is nothing to apply.".to_owned(),
    });
    lines.iter().fold(text + "\n", |text, line| text + &printable(line) + "\n")
}

fn as_json(plan: &Plan, plan_path: Option<String>) -> Json {
    let number = |count: usize| Json::from(u32::try_from(count).unwrap_or(u32::MAX));
    let [completed, no_effect, held] = plan.totals().map(number);
    let left = plan.left.iter().map(|(why, records)| {
        let records = records.iter().map(plan_file::record).collect();
        Json::object([("why", why.text(Wording::Flags).into()), ("records", Json::Array(records))])
    });
    let verdicts = plan.entries.iter().map(|entry| {
        let verdict = if entry.outcome.is_some() { "completed" } else { "no_effect" };
        Json::object([("record", plan_file::record(&entry.id)), ("verdict", verdict.into())])
    });
    let problems = plan
        .problems
        .iter()
        .map(|(line, problem)| Json::object([("line", number(*line)), ("problem", problem.as_str().into())]));
    let kinds = plan.kinds.iter().map(|(rows, kind, meaning)| {
        Json::object([("kind", kind.into()), ("rows", number(rows)), ("meaning", meaning.as_str().into())])
    });
    let operations = plan.groups.iter().map(|(group, counts)| {
        let [completed, no_effect, held] = counts.map(number);
        Json::object([
            ("operation", Json::String(group.to_string())),
            ("completed", completed),
            ("no_effect", no_effect),
            ("held", held),
        ])
    });
    Json::object([
        ("rows", number(plan.rows)),
        ("kinds", Json::Array(kinds.collect())),
        ("operations", Json::Array(operations.collect())),
        ("unmatched", number(plan.unmatched)),
        ("completed", completed),
        ("no_effect", no_effect),
        ("held", held),
        ("verdicts", Json::Array(verdicts.collect())),
        ("left", Json::Array(left.collect())),
        ("problem_count", number(plan.problem_count)),
        ("problems", Json::Array(problems.collect())),
        ("conclusive_at", plan.conclusive_at.map_or(Json::Null, |at| Json::String(at.text()))),
        ("start_by", plan.start_by.map_or(Json::Null, |at| Json::String(at.text()))),
        ("lost", number(plan.lost.len())),
        ("unknown", number(plan.unknown.unnamed + plan.unknown.unsure)),
        ("notes", Json::Array(plan.notes().into_iter().map(Json::String).collect())),
        ("warning", plan.warning.clone().map_or(Json::Null, Json::String)),
        ("plan", plan_path.map_or(Json::Null, Json::String)),
    ])
}
