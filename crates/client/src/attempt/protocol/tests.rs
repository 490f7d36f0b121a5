//! Replays the traces in `conformance/traces`.

use std::{fmt::Debug, fs};

use super::*;

#[test]
fn every_trace_gives_its_actions_and_wakes_at_its_ticks() {
    let mut events = 0;
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../conformance/traces")).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "txt") {
            events += replay(&path.display().to_string(), &fs::read_to_string(&path).unwrap());
        }
    }
    assert!(events > 0, "no trace was found");
}

/// Returns the number of events.
fn replay(file: &str, text: &str) -> usize {
    let (mut protocol, mut events) = (None, 0);
    for (line, number) in text.lines().zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
        let (words, expected) = line.split_once(" -> ").unwrap_or((line, ""));
        let words: Vec<_> = words.split(' ').collect();
        if words[0] == "grant" {
            protocol = Some(Protocol::new(setup(&words)));
            continue;
        }
        let (protocol, now) = (protocol.as_mut().unwrap(), ms(words[0]));
        if let Some(is_yes) = ask(protocol, now, &words[1..]) {
            assert_eq!(if is_yes { "yes" } else { "no" }, expected, "{file}:{number}");
            continue;
        }
        let event = event(&words[1..]);
        let wake_at = protocol.wake_at().unwrap_or(NEVER);
        let is_on_time = if event == Event::Tick { now == wake_at.max(protocol.now) } else { now < wake_at };
        assert!(is_on_time, "{file}:{number}: it wakes at {wake_at}");
        let actions: Vec<_> = protocol.handle(now, event).iter().map(action_text).collect();
        assert_eq!(actions.join("; "), expected, "{file}:{number}");
        events += 1;
    }
    events
}

/// The answer, if the words are a question.
fn ask<'a>(protocol: &Protocol<&'a str>, now: Ms, words: &[&'a str]) -> Option<bool> {
    match *words {
        ["live", id] => Some(protocol.time_left(now, subject(id)) > 0),
        ["link", id, ref inside @ ..] => Some(protocol.takes_link(id, inside.first().copied())),
        ["next", id] => Some(protocol.takes_items() && protocol.time_left(now, subject(id)) > 0),
        ["room", steps] => Some(protocol.has_room(steps.parse().unwrap())),
        ["tried", tries] => Some(may_try_again(tries.parse().unwrap())),
        _ => None,
    }
}

fn subject(id: &str) -> Subject<&str> {
    if id == "call" { Subject::Call } else { Subject::Step(id) }
}

fn setup<'a>(words: &[&'a str]) -> Setup<&'a str> {
    let ids = |name| {
        let list = words.iter().find_map(|word| word.strip_prefix(name)).unwrap_or_default();
        list.split(',').filter(|id| !id.is_empty()).collect()
    };
    let links = words.iter().find_map(|word| word.strip_prefix("links=")).map_or(0, ms);
    Setup {
        links: (0..links).map(|number| &*format!("l{number}").leak()).collect(),
        is_plain: words.contains(&"is_plain"),
        is_staged: words.contains(&"is_staged"),
        order: ids("order="),
        earlier: ids("earlier="),
        may_lack_steps: words.contains(&"may_lack_steps"),
        results: ids("results="),
        open_reads: ids("open_reads="),
        takes_reads: words.contains(&"takes_reads"),
        takes_reached: words.contains(&"takes_reached"),
        has_result: words.contains(&"has_result"),
        settles: words.contains(&"settles"),
        patience_ms: 15_000,
    }
}

fn event<'a>(words: &[&'a str]) -> Event<&'a str> {
    match *words {
        ["start", sent_at, lease] => Event::Start { sent_at: ms(sent_at), lease_ms: ms(lease) },
        ["begin", id, kind, ref flags @ ..] => {
            let kind =
                one_of(kind, &[Kind::Retry, Kind::Once, Kind::Resend, Kind::Transaction, Kind::Link, Kind::Each]);
            let place = [Place::Enclosed, Place::Beside].into_iter().find(|place| flags.contains(&&*word(place)));
            Event::Begin { id, kind, is_optional: flags.contains(&"optional"), place: place.unwrap_or(Place::Inline) }
        }
        ["ended", id, ending, ref flags @ ..] => {
            let ending = one_of(
                ending,
                &[
                    Ending::Result,
                    Ending::Refusal,
                    Ending::NoEffect,
                    Ending::Error,
                    Ending::Later,
                    Ending::NeedsPerson,
                    Ending::Paused,
                ],
            );
            Event::Ended { id, ending, can_wait: !flags.contains(&"large") }
        }
        ["checked", id, finding, ref flags @ ..] => {
            use Finding::*;
            let finding = one_of(finding, &[Found, NotFound, Refused, Later, NeedsPerson, Undecided]);
            Event::Checked {
                id,
                finding,
                is_settled: flags.contains(&"settled"),
                may_send: flags.contains(&"may_send"),
            }
        }
        ["added", id, ref flags @ ..] => Event::Added { id, is_in_map: flags.contains(&"in_map") },
        ["slept", time] => Event::Slept(ms(time)),
        ["enter", ref flags @ ..] => Event::Enter { must_begin: flags.contains(&"begin") },
        ["report", word] => {
            Event::Report(one_of(word, &[Word::Result, Word::NoEffect, Word::Unknown, Word::Error, Word::Unstarted]))
        }
        ["abandoned", id] => Event::Abandoned(id),
        ["answered", id, ref rest @ ..] => Event::Answered(subject(id), answer(rest)),
        ["renewed", id, what, sent_at, lease] => {
            Event::Renewed { subject: subject(id), answer: answer(&[what, lease]), sent_at: ms(sent_at) }
        }
        ["cancelled", id] => Event::Cancelled(id),
        ["returned", end] => {
            Event::Returned(one_of(end, &[Return::Result, Return::Error, Return::Code, Return::Interrupted]))
        }
        _ => one_of(&words.join(" "), &[Event::Failed, Event::Settled, Event::HandOver, Event::Acted, Event::Tick]),
    }
}

fn answer(words: &[&str]) -> Answer {
    use Answer::*;
    match words {
        ["ok"] => Recorded,
        ["ok", lease] => Leased(ms(lease)),
        ["in_progress", wait] => InProgress(ms(wait)),
        _ => one_of(words[0], &[Freed, Result, Refusal, Held, Refused, Invalid, Lost]),
    }
}

fn action_text(action: &Action<&str>) -> String {
    match action {
        Action::Send(write) => format!("send {}", write_text(write)),
        Action::Queue(write) => format!("queue {}", write_text(write)),
        Action::Renew(subject) => format!("renew {}", name(*subject)),
        Action::Run(subject) => format!("run {}", name(*subject)),
        Action::Give(id, given) => format!("give {id} {}", word(given)),
        Action::Reject(subject, why) => format!("reject {} {}", name(*subject), word(why)),
        Action::Answer(id, is_yes) => format!("answer {id} {}", if *is_yes { "yes" } else { "no" }),
        Action::Settle => "settle".to_owned(),
        Action::Finish(finish) => format!("give call {}", word(finish)),
    }
}

fn write_text(write: &Write<&str>) -> String {
    let mut words = vec![name(write.subject).to_owned(), word(write.verb).replace("_checked", " ending=checked")];
    words.extend(write.after.map(|id| format!("after={id}")));
    words.extend((!write.reads.is_empty()).then(|| format!("reads={}", write.reads.join(","))));
    if let Verb::Suspend(Some(ending)) = write.verb {
        words.push(format!("ending={}", word(ending)));
    }
    words.extend((!write.reached.is_empty()).then(|| format!("reached={}", write.reached.join(","))));
    words.join(" ")
}

fn name(subject: Subject<&str>) -> &str {
    if let Subject::Step(id) = subject { id } else { "call" }
}

/// A variant's name in snake case.
fn word(variant: impl Debug) -> String {
    let mut word = String::new();
    for letter in format!("{variant:?}").chars().take_while(char::is_ascii_alphabetic) {
        word.extend((letter.is_ascii_uppercase() && !word.is_empty()).then_some('_'));
        word.push(letter.to_ascii_lowercase());
    }
    word
}

fn one_of<T: Copy + Debug>(text: &str, variants: &[T]) -> T {
    *variants.iter().find(|variant| word(variant) == text).unwrap_or_else(|| panic!("`{text}` is none of {variants:?}"))
}

fn ms(text: &str) -> Ms {
    text.parse().unwrap()
}
