//! The file between a dry run and `semel resolve --apply`.
//!
//! It has one JSON object on each line. The first names the format, the cluster, the number of verdicts and any warning.
//! Each other is the body of a `/v1/resolve` call with its own `request_id`, so applying a plan again changes nothing
//! twice, and with a `subject` that names its record to people and is not sent. That of a lost request has no `version`, because its record is made when the plan is applied.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufWriter, Read, Write},
    path::Path,
};

use anyhow::Context;
use semel_api::settle::{Outcome, Plan};
use semel_core::{
    id::{Position, RecordId},
    json::Json,
};
use semel_runtime::entropy;

use super::lost;
use crate::cli::shared::{
    args::{Connection, Members, OutcomeDetails, local_actor, read_input},
    call::Node,
    failure::Failure,
    show::{self, printable},
};

const START: &[u8] = br#"{"semel_plan":1,"#;
/// Refusals that are shown one by one.
const REFUSALS_SHOWN_MAX: usize = 20;

/// Deletes a plan, but no other file.
pub(super) fn remove(path: &str) -> Result<(), Failure> {
    let mut start = Vec::new();
    match File::open(path).and_then(|file| file.take(START.len() as u64).read_to_end(&mut start)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(_) if start == START => Ok(fs::remove_file(path).with_context(|| format!("could not replace {path}"))?),
        _ => Err(Failure::Usage(format!("{path} exists and is not a plan; choose another name with --plan"))),
    }
}

/// Writes the whole plan or none, readable only by its owner.
pub(super) fn write(path: &str, cluster_id: &str, tenant: Option<&str>, plan: &Plan) -> Result<(), Failure> {
    let failed = || format!("could not write {path}; choose another place with --plan");
    let directory = Path::new(path).parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = tempfile::NamedTempFile::new_in(directory).with_context(failed)?;
    let count = Json::u64_text(plan.verdicts() as u64);
    let head = [("semel_plan", 1_u32.into()), ("cluster_id", cluster_id.into()), ("verdicts", count)];
    let head = Json::object(head.into_iter().chain(plan.warning.as_deref().map(|text| ("warning", text.into()))));
    let mut out = BufWriter::new(&mut file);
    let held = plan.entries.iter().map(|entry| {
        let subject = &plan.subject(&entry.id).title;
        request(subject, record(&entry.id), Some(entry.version), entry.outcome.clone(), &entry.evidence)
    });
    let lost = plan.lost.iter().map(|one| {
        let subject = format!("{} {}", one.operation, one.key);
        request(&subject, lost::name(one, tenant), None, Some(Outcome::default()), &one.evidence)
    });
    for line in [Ok(head)].into_iter().chain(held).chain(lost) {
        writeln!(out, "{}", show::json(&line?.to_text())).with_context(failed)?;
    }
    out.flush().with_context(failed)?;
    drop(out);
    file.persist(path).with_context(failed)?;
    Ok(())
}

pub(super) fn record(id: &RecordId) -> Json {
    Json::object([
        ("tenant", id.tenant.as_str().into()),
        ("principal", id.principal.as_str().into()),
        ("operation", id.operation.as_str().into()),
        ("key", id.key.as_str().into()),
    ])
}

fn request(
    subject: &str,
    record: Json,
    version: Option<Position>,
    outcome: Option<Outcome>,
    evidence: &str,
) -> Result<Json, Failure> {
    let mut members = Members::default();
    members.text("subject", subject);
    members.value("record", record);
    members.opt_text("version", version.map(|version| version.to_string()).as_deref());
    members.text("verdict", if outcome.is_some() { "completed" } else { "no_effect" });
    if let Some(outcome) = outcome {
        let header = outcome.headers.into_iter().collect();
        let details =
            OutcomeDetails { status: outcome.status, content_type: outcome.content_type, header, valid_until: None };
        members.value("outcome", details.json(Some(outcome.body))?);
    }
    members.text("evidence", evidence);
    members.text("request_id", &entropy::uuid().hyphenated());
    Ok(members.json())
}

/// A path as a shell reads it back.
pub(super) fn quoted(path: &str) -> String {
    let is_plain = path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    if is_plain { path.to_owned() } else { format!("'{}'", path.replace('\'', r"'\''")) }
}

struct Contents {
    head: Json,
    /// Each in the actor's name.
    requests: Vec<Json>,
    /// By `request_id`. The plans of earlier releases have none.
    subjects: BTreeMap<String, String>,
}

fn read(path: &str, actor: &str) -> Result<Contents, Failure> {
    let bytes = read_input(path)?;
    if !bytes.starts_with(START) {
        return Err(Failure::Usage(format!("{path} is not a plan; make one with `semel resolve --file`")));
    }
    let damaged = |line: usize| Failure::Usage(format!("{path}, line {line}: the plan is damaged; repeat the dry run"));
    let (mut lines, mut subjects) = (Vec::new(), BTreeMap::new());
    for line in bytes.trim_ascii_end().split(|byte| *byte == b'\n') {
        let Ok(Json::Object(mut members)) = Json::parse_envelope(line) else { return Err(damaged(lines.len() + 1)) };
        members.push(("actor".to_owned(), actor.into()));
        let subject = members.extract_if(.., |(name, _)| name == "subject").last();
        let request = Json::Object(members);
        if let Some((_, Json::String(subject))) = subject {
            subjects.insert(show::member(&request, "request_id"), subject);
        }
        lines.push(request);
    }
    let head = lines.remove(0);
    if show::member(&head, "verdicts") != lines.len().to_string() {
        return Err(damaged(lines.len() + 1));
    }
    Ok(Contents { head, requests: lines, subjects })
}

/// The usual advice may say that nothing was changed, which is true only of a plan's last call.
fn without_advice(failure: Failure) -> Failure {
    match &failure {
        Failure::Refused { problem, as_json: true } | Failure::Unavailable { problem, as_json: true } => {
            println!("{}", show::json(&problem.to_text()));
        }
        _ => {}
    }
    match failure {
        Failure::Unavailable { .. } => Failure::Unreachable(failure.summary()),
        Failure::Refused { .. } => Failure::Failed(anyhow::Error::msg(failure.summary())),
        other => other,
    }
}

pub(super) fn apply(path: &str, actor: Option<String>, connection: &Connection) -> Result<(), Failure> {
    let Contents { head, requests, subjects } = read(path, &actor.unwrap_or_else(local_actor))?;
    let total = requests.len();
    let (cluster_id, warning) = (show::member(&head, "cluster_id"), head.member("warning").and_then(Json::as_str));
    let node = Node::of(connection)?.stateless();
    // A restored cluster has the same versions, and has lost what happened to the records since.
    match node.cluster_id() {
        Some(found) if found == cluster_id => {}
        Some(_) => {
            let text = format!(
                "{path} was made for another cluster, or before a restore; check --endpoint, or repeat the dry run"
            );
            return Err(Failure::Usage(text));
        }
        None => return Err(Failure::Unreachable("no node of a cluster answered; check --endpoint".to_owned())),
    }
    let (mut applied, mut refused) = (BTreeMap::<String, u32>::new(), Vec::new());
    let mut take = |kind: String, request: &Json, result: Result<(), Json>| match result {
        Ok(()) => *applied.entry(kind).or_default() += 1,
        Err(problem) => {
            let name = || ["record.operation", "record.key"].map(|part| show::member(request, part)).join(" ");
            let subject = subjects.get(&show::member(request, "request_id")).cloned().unwrap_or_else(name);
            let refusal = Json::object([
                ("record", request.member("record").cloned().unwrap_or(Json::Null)),
                ("code", Json::String(show::member(&problem, "code"))),
                ("detail", Json::String(show::member(&problem, "detail"))),
            ]);
            refused.push((subject, refusal));
        }
    };
    let (held, lost): (Vec<_>, Vec<_>) = requests.into_iter().partition(|request| request.member("version").is_some());
    let mut queued = 0;
    let result = node
        .post_all("/v1/resolve", &held, |request, answer| {
            queued +=
                usize::from(answer.as_ref().is_ok_and(|answer| show::member(&answer.json, "state") == "indeterminate"));
            take(show::member(request, "verdict"), request, answer.map(drop))
        })
        .and_then(|()| lost::record(&node, &lost, |request, result| take("lost".to_owned(), request, result)));
    let [completed, no_effect, recorded] =
        ["completed", "no_effect", "lost"].map(|kind| applied.get(kind).copied().unwrap_or(0));
    if let Err(failure) = result {
        // Whatever has no answer may have been applied: by this run, whose answer was lost, or by an earlier one.
        let (least, most) = (completed + no_effect + recorded, total - refused.len());
        eprintln!(
            "Stopped before the end. Applied between {least} and {most} of {total} verdicts. Not known yet: {}. \
             Refused: {}.\nRepeat this command to resume. That is safe: no verdict is applied twice, and it ends with \
             the true count.",
            most - least as usize,
            refused.len()
        );
        return Err(without_advice(failure));
    }
    let recorded = (!lost.is_empty()).then_some(recorded);
    let is_whole = refused.is_empty();
    if connection.json {
        let refused = Json::Array(refused.into_iter().map(|(_, refusal)| refusal).collect());
        let members = [("completed", completed.into()), ("no_effect", no_effect.into()), ("refused", refused)];
        let members = members.into_iter().chain(recorded.map(|count| ("lost", count.into())));
        let members = members.chain(warning.map(|text| ("warning", text.into())));
        println!("{}", show::json(&Json::object(members).to_text()));
    } else {
        let lost = recorded.map(|count| format!(" Lost requests recorded: {count}.")).unwrap_or_default();
        println!("Completed: {completed}. No effect: {no_effect}.{lost} Refused: {}.", refused.len());
        if queued > 0 {
            println!("Optional steps that a worker will now run again: {queued}.");
        }
        for (subject, refusal) in refused.iter().take(REFUSALS_SHOWN_MAX) {
            let [code, detail] = ["code", "detail"].map(|name| show::member(refusal, name));
            println!("{}", printable(&format!("{subject}: {code}: {detail}")));
        }
        if !is_whole {
            println!("The refused records were not changed. --json lists them all; a new dry run plans them again.");
        }
        if let Some(warning) = warning {
            println!("Warning: {}", printable(warning));
        }
    }
    if is_whole { Ok(()) } else { Err(Failure::Differ) }
}
