//! Style that is executed: which module may know which, that the pure core is pure, and words that
//! have no place here. Of the source text alone, and fast; what the compiler and its lints can say is left to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// Modules that import nothing but what is listed. Cargo holds the borders between crates.
const IMPORTS_ONLY: &[(&str, &[&str])] = &[
    ("limits", &[]),
    ("id", &["limits"]),
    ("json", &["limits"]),
    ("fingerprint", &["id", "json", "limits"]),
    ("refusal", &["id", "json"]),
    ("problems", &["refusal"]),
    ("encoding", &["id"]),
    ("services", &[]),
    ("allocator", &["limits"]),
    ("clock", &["id"]),
    ("entropy", &["id"]),
    ("disk", &["limits", "fatal", "blocking_pool"]),
    ("fatal", &[]),
    ("connect", &[]),
    ("net", &["connect", "id", "limits"]),
    ("memory_budget", &[]),
    ("traces", &["id"]),
    ("body_idle_timeout", &[]),
    ("task", &[]),
    ("blocking_pool", &["limits", "task"]),
    ("planted", &[]),
];

/// What a module never imports: the log and the store don't know each other, and the APIs know no storage.
const NEVER_IMPORTS: &[(&str, &[&str])] = &[
    ("wal", &["store", "records", "backup"]),
    ("store", &["wal", "backup"]),
    ("backup", &["wal"]),
    ("encryption", &["store", "wal"]),
    ("auth", &["store", "wal", "service", "rpc", "http"]),
    ("service", &["wal", "rpc", "http"]),
    ("rpc", &["store", "wal", "encryption"]),
    ("http", &["store", "wal", "encryption"]),
];

/// The layers of the Raft crate. Each imports only those before it.
const RAFT_LAYERS: &[&str] = &["base", "storage", "transport", "pipeline", "running", "cluster", "server"];

/// The same for the proxy.
const PROXY_LAYERS: &[&str] = &["protocol", "engine", "server"];

/// The same for the state machine.
const RECORDS_LAYERS: &[&str] = &["data", "codec", "rules", "driver"];

/// The same for the service.
const SERVICE_LAYERS: &[&str] = &[
    "held",
    "request",
    "answer",
    "replica",
    "identity",
    "view",
    "command",
    "read",
    "describe",
    "claim",
    "owner",
    "cancel",
    "reconcile",
    "durable",
    "admin",
    "batch",
    "throttle",
    "streams",
    "calls",
    "node",
];

/// All that the state machine imports from `semel-core`.
const RECORDS_IMPORTS: &[&str] = &["encoded_as", "encoding", "id", "limits", "planted", "refusal", "services"];

/// What the pure core may not name: clocks, randomness, I/O, threads, and maps without an order.
const IMPURE: &[&str] = &[
    "HashMap",
    "HashSet",
    "Instant",
    "SystemTime",
    "std::fs",
    "std::net",
    "std::env",
    "std::thread",
    "std::process",
    "tokio::",
    "getrandom",
    "Mutex",
    "RwLock",
    "Atomic",
    "f32",
    "f64",
    "println!",
    "tracing::",
];

/// Words that stand in no file of the project.
const NOWHERE: &[&str] = &[concat!("TO", "DO"), concat!("FIX", "ME"), concat!("/wo", "rk/"), concat!("../sha", "red")];

/// Names that say nothing about what a module does.
const NO_NAMES: &[&str] = &["util", "utils", "helper", "helpers", "manager", "common", "misc"];

/// Folders that build tools fill.
const GENERATED: &[&str] = &["target", "node_modules", "dist", "build", ".next", ".mypy_cache", ".hypothesis", ".venv"];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn files(folder: &Path, extensions: &[&str], into: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("a folder of the project can be read") {
        let path = entry.expect("a folder of the project can be read").path();
        if path.is_symlink() || GENERATED.iter().any(|name| path.ends_with(name)) {
            continue;
        }
        if path.is_dir() {
            files(&path, extensions, into);
        } else if path.extension().is_some_and(|found| extensions.iter().any(|wanted| found == *wanted)) {
            into.push(path);
        }
    }
}

fn sources(folders: &[&str], extensions: &[&str]) -> Vec<(String, String)> {
    let mut paths = Vec::new();
    folders.iter().for_each(|folder| files(&root().join(folder), extensions, &mut paths));
    paths.sort();
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).expect("sources are text");
        (path.strip_prefix(root()).expect("below the root").to_string_lossy().into_owned(), text)
    };
    paths.into_iter().map(read).collect()
}

/// The code of a file: without comment lines and without the tests at its end; nothing of a file of tests.
fn code(path: &str, text: &str) -> String {
    let is_test =
        |part: &str| part == "spec" || part.trim_end_matches(".rs").split('_').any(|word| word.starts_with("test"));
    if path.split('/').any(is_test) {
        return String::new();
    }
    let text = text.split("]\nmod tests {").next().unwrap_or(text);
    let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

/// The modules that a text names behind `crate::`, also inside braces.
fn imports(code: &str) -> BTreeSet<String> {
    names_after("crate::", code)
}

fn names_after(prefix: &str, code: &str) -> BTreeSet<String> {
    let word = |text: &str| text.chars().take_while(|c| c.is_ascii_alphabetic() || *c == '_').collect::<String>();
    let mut found = BTreeSet::new();
    for (at, _) in code.match_indices(prefix) {
        let rest = &code[at + prefix.len()..];
        let Some(group) = rest.strip_prefix('{') else {
            found.insert(word(rest));
            continue;
        };
        let (mut depth, mut part) = (0, String::new());
        for c in group.chars() {
            match c {
                '{' => depth += 1,
                '}' if depth == 0 => break,
                '}' => depth -= 1,
                ',' if depth == 0 => drop(found.insert(word(std::mem::take(&mut part).trim()))),
                c if depth == 0 => part.push(c),
                _ => {}
            }
        }
        found.insert(word(part.trim()));
    }
    found.remove("");
    found
}

#[test]
fn modules_import_downward() {
    let mut wrong = Vec::new();
    for (path, text) in sources(&["src", "crates"], &["rs"]) {
        let module = match path.trim_end_matches(".rs").split('/').collect::<Vec<_>>()[..] {
            ["crates", "records", ..] => continue,
            ["crates", name @ ("archive" | "client" | "console" | "crash-test" | "node" | "proto" | "proxy"), ..]
            | ["crates", _, "src", name, ..]
            | ["src", name, ..] => name,
            _ => continue,
        };
        let crates = ["semel_core::", "semel_runtime::", "semel_storage::"];
        let code = crates.iter().fold(code(&path, &text), |code, name| code.replace(name, "crate::"));
        let code = code.replace("semel_records::", "crate::records::");
        for import in imports(&code).into_iter().filter(|import| import != module && import != "planted") {
            let only = IMPORTS_ONLY.iter().find(|(of, _)| *of == module);
            let never = NEVER_IMPORTS.iter().find(|(of, _)| *of == module);
            let allowed = only.is_none_or(|(_, only)| only.contains(&import.as_str()))
                && never.is_none_or(|(_, never)| !never.contains(&import.as_str()));
            if !allowed {
                wrong.push(format!("{path} imports crate::{import}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn raft_layers_import_downward() {
    assert_layers("raft", RAFT_LAYERS);
}

#[test]
fn proxy_layers_import_downward_and_the_protocol_is_pure() {
    assert_layers("proxy", PROXY_LAYERS);
    for (path, text) in sources(&["crates/proxy/src/protocol"], &["rs"]) {
        let code = code(&path, &text);
        for word in ["async ", "tokio::", "::now(", "std::fs", "std::env", "Mutex", "Atomic", "tracing::", "entropy"] {
            assert!(!code.contains(word), "{path} names {word}");
        }
    }
}

#[test]
fn the_verdicts_of_the_crash_test_are_pure() {
    let files = sources(&["crates/crash-test/src"], &["rs"]);
    for (path, text) in files.iter().filter(|(path, _)| path.contains("/verdict")) {
        for word in ["async ", "::now(", ".elapsed(", "std::fs", "std::env", "Mutex", "entropy"] {
            assert!(!code(path, text).contains(word), "{path} names {word}");
        }
    }
}

fn assert_layers(name: &str, layers: &[&str]) {
    for (at, layer) in layers.iter().enumerate() {
        let files = sources(&[&format!("crates/{name}/src/{layer}")], &["rs"]);
        assert!(!files.is_empty(), "{layer} has no files");
        for (path, text) in files {
            for import in imports(&code(&path, &text)) {
                assert!(layers[..=at].contains(&import.as_str()), "{path} imports crate::{import}");
            }
        }
    }
}

#[test]
fn imports_are_found_in_every_form() {
    let text = "use crate::{\n    id::{Fence, Time},\n    limits, refusal::Code,\n};\nlet a = crate::clock::now();";
    let found: Vec<String> = imports(text).into_iter().collect();
    assert_eq!(found, ["clock", "id", "limits", "refusal"]);
    assert!(code("crates/records/src/spec/world.rs", text).is_empty() && code("src/store/tests.rs", text).is_empty());
    assert!(!code("src/store/layer.rs", text).is_empty());
}

/// The lints are denied where the core begins, they name what they must, and the text names nothing impure either.
#[test]
fn the_core_is_pure() {
    let read = |path: &str| fs::read_to_string(root().join(path)).expect("a file of the project");
    assert!(
        read("crates/records/src/lib.rs")
            .contains("\n#![deny(clippy::disallowed_methods, clippy::disallowed_types)]\n")
    );
    let lints = read("clippy.toml");
    for path in
        ["std::time::SystemTime::now", "std::time::Instant::now", "std::collections::HashMap", "getrandom::fill"]
    {
        assert!(lints.contains(&format!("\"{path}\"")), "clippy.toml does not disallow {path}");
    }
    for (path, text) in sources(&["crates/records/src"], &["rs"]) {
        let code = code(&path, &text);
        assert!(!code.contains("allow(clippy::disallowed"), "{path} allows itself what the core is denied");
        for word in IMPURE {
            assert!(!code.contains(word), "{path} names {word}");
        }
    }
}

/// The variants of the enum whose definition has this first line.
fn variants(path: &str, first_line: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(root().join(path)).expect("a file of the project");
    let body =
        text.lines().map(str::trim).skip_while(|line| *line != first_line).skip(1).take_while(|line| *line != "}");
    let name = |line: &str| line.chars().take_while(char::is_ascii_alphanumeric).collect::<String>();
    body.map(name).filter(|name| name.starts_with(char::is_uppercase)).collect()
}

/// These commands are logged inside a field of another, as a correction is in the actor of a verdict. Released logs
/// contain them, so they stay. Never add to this list.
const COMMANDS_IN_SLOTS: [&str; 9] =
    ["AllRecorded", "Cancel", "ClocksRead", "Correct", "LateReport", "Moved", "ReceiptsTrusted", "Steer", "Wake"];

#[test]
fn a_new_command_has_a_tag_of_its_own() {
    let commands = variants("crates/records/src/data/command.rs", "pub enum Command<'a> {");
    let tagged = variants("crates/records/src/codec/entry.rs", "Command in super {");
    let in_slots: Vec<_> = commands.difference(&tagged).collect();
    assert_eq!(in_slots, COMMANDS_IN_SLOTS, "give a new command a variant and a tag in codec/entry.rs");
}

/// openraft is a choice of one module; it does not leak into the others.
#[test]
fn consensus_stays_in_its_module() {
    for (path, text) in sources(&["src", "crates"], &["rs"]) {
        let inside = path.starts_with("crates/raft");
        assert!(inside || !code(&path, &text).contains("openraft::"), "{path} names openraft");
    }
}

#[test]
fn files_are_well_named() {
    for (path, _) in sources(&["src", "crates", "tests", "benches", "simulation"], &["rs"]) {
        for part in path.split('/') {
            let name = part.trim_end_matches(".rs");
            assert!(!NO_NAMES.contains(&name), "{path}: {name} says nothing about what is in it");
        }
    }
}

#[test]
fn some_words_stand_nowhere() {
    let folders = [
        "src",
        "crates",
        "tests",
        "benches",
        "simulation",
        "proto",
        "docs",
        "scripts",
        ".ci",
        "clients",
        "deploy",
        "examples",
    ];
    for (path, text) in
        sources(&folders, &["rs", "md", "proto", "toml", "txt", "sh", "py", "yml", "json", "ts", "go", "java"])
    {
        for word in NOWHERE {
            assert!(!text.contains(word), "{path} says {word}");
        }
    }
}

/// A scenario says in its first line what it is about.
#[test]
fn scenarios_begin_with_their_reason() {
    for (path, text) in sources(&["crates/records/src/testscripts"], &["txt"]) {
        assert!(text.starts_with("# ") && text.lines().next().is_some_and(|line| line.ends_with('.')), "{path}");
    }
}

/// The source files below a folder, by module path from `base`. A folder's `mod.rs` has the folder's path.
fn modules(base: &str, folder: &str) -> BTreeMap<String, String> {
    let module = |(path, text): (String, String)| {
        let name = path.strip_prefix(base)?.strip_suffix(".rs")?.trim_end_matches("/mod").replace('/', "::");
        Some((name, code(&path, &text))).filter(|(_, code)| !code.is_empty())
    };
    sources(&[&format!("{base}{folder}")], &["rs"]).into_iter().filter_map(module).collect()
}

fn records_modules() -> BTreeMap<String, String> {
    RECORDS_LAYERS.iter().flat_map(|layer| modules("crates/records/src/", layer)).collect()
}

/// Adds each path of the import tree at the start of `text` to `found`. Returns the text after the tree.
fn read_tree<'a>(prefix: &str, text: &'a str, found: &mut Vec<String>) -> &'a str {
    let text = text.trim_start();
    let (path, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric() && !"_:*".contains(c)).unwrap_or(0));
    let path = format!("{prefix}{path}");
    let Some(mut rest) = rest.strip_prefix('{') else {
        found.push(path.trim_end_matches("::self").to_owned());
        return rest;
    };
    loop {
        rest = rest.trim_start();
        if let Some(after) = rest.strip_prefix('}') {
            return after;
        }
        rest = read_tree(&path, rest, found);
        rest = rest[rest.find([',', '}']).expect("a group has its end")..].trim_start_matches(',');
    }
}

/// The paths in its own crate that a module names, each from the crate's root.
fn paths_named(module: &str, code: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (at, _) in ["crate::", "super::", "self::"].iter().flat_map(|root| code.match_indices(root)) {
        if !code[..at].ends_with(|c: char| c.is_alphanumeric() || "_:$".contains(c)) {
            read_tree("", &code[at..], &mut found);
        }
    }
    let resolve = |path: String| {
        let mut parts: Vec<_> = module.split("::").collect();
        for part in path.split("::") {
            match part {
                "crate" => parts.clear(),
                "super" => drop(parts.pop()),
                "self" => {}
                name => parts.push(name),
            }
        }
        parts.join("::")
    };
    found.into_iter().map(resolve).collect()
}

/// For each module, the others among them that it imports.
fn import_graph(modules: &BTreeMap<String, String>) -> BTreeMap<&str, BTreeSet<&str>> {
    let file_of = |path: String| {
        let is_above = |name: &&String| path == **name || path.starts_with(&format!("{name}::"));
        modules.keys().rfind(is_above).map(String::as_str)
    };
    let mut graph = BTreeMap::new();
    for (module, code) in modules {
        let paths = paths_named(module, code);
        assert!(!code.contains("super::*"), "{module} imports all of its folder");
        graph.insert(module.as_str(), paths.into_iter().filter_map(file_of).filter(|used| used != module).collect());
    }
    graph
}

fn assert_no_cycle(mut graph: BTreeMap<&str, BTreeSet<&str>>) {
    while let Some((&leaf, _)) = graph.iter().find(|(_, uses)| uses.iter().all(|used| !graph.contains_key(used))) {
        graph.remove(leaf);
    }
    assert!(graph.is_empty(), "these modules are in a cycle, or import one: {:?}", graph.keys());
}

#[test]
fn paths_are_found_in_every_form() {
    let code = "use super::{b::{self, C as D}, e};\nuse crate::{f::G,};\nself::h::i(super::super::J);";
    assert_eq!(
        paths_named("top::mid::a", code),
        ["f::G", "top::mid::b", "top::mid::b::C", "top::mid::e", "top::J", "top::mid::a::h::i"]
    );
}

/// Checks the modules below `root`. Each imports only its own layer and earlier ones, and none is in a cycle.
fn assert_downward(modules: &BTreeMap<String, String>, root: &str, layers: &[&str]) {
    let rank = |path: &str| {
        let layer = path.strip_prefix(root)?.split("::").next()?;
        Some(layers.iter().position(|known| *known == layer).unwrap_or_else(|| panic!("{path} is in no layer")))
    };
    for (module, code) in modules {
        for path in paths_named(module, code).iter().filter(|path| path.starts_with(root)) {
            assert!(rank(path) <= rank(module), "{module} imports {path}");
            // Within a layer, an import names its file and no re-export, so the graph is complete.
            let is_in_file = modules.keys().any(|file| format!("{path}::").starts_with(&format!("{file}::")));
            assert!(is_in_file || rank(path) < rank(module), "{module} imports {path}");
        }
    }
    assert_no_cycle(import_graph(modules));
}

/// The module that lists what the rules of keys use of the rules of calls.
const HOOKS: &str = "rules::call::hooks";

/// The length of that list. Lower it when a hook goes, and put a new rule for calls into `rules/call`.
const HOOKS_MAX: usize = 35;

/// The name of each hook, with the path that it stands for.
fn hooks(code: &str) -> BTreeMap<&str, String> {
    let lines = code.lines().filter(|line| !line.is_empty());
    let paths = lines.map(|line| line.strip_prefix("pub(crate) use super::").expect("a hook is a re-export"));
    let paths = paths.map(|path| path.trim_end_matches(';'));
    let named = paths.map(|path| path.split_once(" as ").unwrap_or((path, path.rsplit("::").next().unwrap_or(path))));
    named
        .inspect(|(path, _)| assert!(!path.contains(['{', '*']), "list one hook on each line: {path}"))
        .map(|(path, name)| (name, format!("rules::call::{path}")))
        .collect()
}

/// A reader who wants to know why a key can't run twice needs one folder.
#[test]
fn the_rules_of_keys_stand_alone() {
    let modules = records_modules();
    assert!(hooks(&modules[HOOKS]).len() <= HOOKS_MAX, "{HOOKS} has grown");
    for (module, code) in modules.iter().filter(|(module, _)| module.starts_with("rules::key::")) {
        for path in paths_named(module, code) {
            let is_allowed = match (module.as_str(), path.split("::").nth(1)) {
                ("rules::key::claim", Some("call")) => false,
                ("rules::key::claim", Some("restore")) => path == "rules::restore::lost_attempt",
                (_, Some("call")) => path == HOOKS,
                _ => true,
            };
            assert!(is_allowed, "{module} imports {path}");
        }
    }
    let claim = fs::read_to_string(root().join("crates/records/src/rules/key/claim.rs")).expect("a source file");
    assert!(claim.lines().count() <= 300, "the rule for a plain claim has {} lines", claim.lines().count());
}

#[test]
fn records_import_downward_and_form_no_cycle() {
    let mut modules = records_modules();
    // The use of a hook counts as an import of the file that defines it.
    let list = modules.insert(HOOKS.to_owned(), String::new()).expect("the hooks are a module");
    let hooks = hooks(&list);
    for code in modules.values_mut() {
        for (_, path) in hooks.iter().filter(|(name, _)| code.contains(&format!("hooks::{name}"))).collect::<Vec<_>>() {
            code.push_str(&format!("\nuse crate::{path};"));
        }
    }
    // The root of a layer only re-exports.
    modules.retain(|module, _| module.contains("::"));
    assert_downward(&modules, "", RECORDS_LAYERS);
    for (module, code) in &modules {
        for import in names_after("semel_core::", code) {
            assert!(RECORDS_IMPORTS.contains(&import.as_str()), "{module} imports semel_core::{import}");
        }
    }
}

#[test]
fn the_service_imports_downward_and_forms_no_cycle() {
    let mut modules = modules("crates/api/src/", "service");
    modules.remove("service");
    assert_downward(&modules, "service::", SERVICE_LAYERS);
}

/// Assertions and the simulation cite a rule by its number, so a number has one meaning.
#[test]
fn each_numbered_rule_is_stated_once() {
    let mut homes = BTreeMap::new();
    for (path, text) in sources(&["crates/records/src"], &["rs"]) {
        for number in
            text.lines().filter_map(|line| line.strip_prefix("//! - R")?.split(' ').next()?.parse::<u32>().ok())
        {
            let other = homes.insert(number, path.clone());
            assert!(other.is_none(), "R{number} is stated in {path} and in {other:?}");
        }
    }
    assert!(homes.contains_key(&1), "no rule was found");
}

/// A change to a rule must not rebuild the crates that only talk to a node.
#[test]
fn clients_do_not_depend_on_the_state_machine() {
    for name in ["core", "proto", "runtime", "client", "proxy", "crash-test"] {
        let manifest = fs::read_to_string(root().join(format!("crates/{name}/Cargo.toml"))).expect("a manifest");
        assert!(!manifest.contains("semel-records"), "{name} depends on semel-records");
    }
}

/// A method in another file would be a dependency that no import shows.
#[test]
fn records_and_the_service_keep_each_type_with_its_methods() {
    for (module, code) in records_modules().into_iter().chain(modules("crates/api/src/", "service")) {
        for line in code.lines().filter(|line| line.starts_with("impl") && !line.contains(" for ")) {
            let name = line.split_once("> ").filter(|_| line.starts_with("impl<")).or(line.split_once(' '));
            let name = name.and_then(|(_, rest)| rest.split(['<', ' ']).next());
            let name = name.expect("an impl names a type");
            // The last form is that of the macros for tagged enums.
            let forms = [format!("struct {name}"), format!("enum {name}"), format!("! {{\n    {name} ")];
            assert!(forms.iter().any(|form| code.contains(form)), "{module} adds methods to {name}");
        }
    }
}

#[test]
fn rules_ask_the_feature_table() {
    let rules = records_modules().into_iter().filter(|(module, _)| module.starts_with("rules::"));
    for (module, code) in rules {
        assert!(module == "rules::admin::cluster" || !code.contains("feature_level"), "{module} must ask a Feature");
    }
}
