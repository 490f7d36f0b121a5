//! No import runs upward, in the client or in the proxy.

use std::{collections::BTreeMap, fs, path::Path};

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').filter(|word| !word.is_empty())
}

/// The first name of each path after this root, also in a group in braces.
fn imported<'a>(code: &'a str, root: &str) -> Vec<&'a str> {
    let mut names = Vec::new();
    for path in code.split(root).skip(1) {
        names.extend(words(path).next());
        let mut depth = 0;
        for (at, letter) in path.char_indices() {
            depth += i32::from(letter == '{') - i32::from(letter == '}');
            match depth {
                ..=0 => break,
                1 if letter == ',' && !path[at + 1..].trim_start().starts_with('}') => {
                    names.extend(words(&path[at..]).next())
                }
                _ => {}
            }
        }
    }
    names
}

/// Without comments and tests.
fn code_of(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().take_while(|line| *line != "mod tests {");
    lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// `layers` are all the modules of the crate, from the lowest.
fn check(source: &str, layers: &[&str]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(source);
    let rank = |name: &str| layers.iter().position(|layer| *layer == name);
    // A name that the root exports belongs to the layer that it comes from.
    let (front, mut exported) = (code_of(&root.join("lib.rs")), BTreeMap::new());
    for export in front.split("pub use ").skip(1) {
        let mut layer = None;
        for word in words(export.split(';').next().unwrap()) {
            layer = rank(word).or(layer);
            exported.extend(layer.map(|layer| (word, layer)));
        }
    }
    let list = |directory: &Path| fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let (mut left, mut imports) = (Vec::from_iter(list(&root)), 0);
    while let Some(path) = left.pop() {
        let own = words(path.strip_prefix(&root).unwrap().to_str().unwrap()).next().unwrap();
        if own == "lib" || path.file_stem().unwrap() == "tests" || path.extension().is_some_and(|it| it == "md") {
            continue;
        }
        if path.is_dir() {
            left.extend(list(&path));
            continue;
        }
        let (code, own_rank) = (code_of(&path), rank(own).unwrap_or_else(|| panic!("{own} is in no layer")));
        let is_top = path.parent() == Some(&root) || path == root.join(own).join("mod.rs");
        let siblings = imported(&code, if is_top { "super::" } else { "super::super::" });
        for name in imported(&code, "crate::").into_iter().chain(siblings) {
            let other = rank(name).or(exported.get(name).copied());
            assert!(other.is_some_and(|other| other <= own_rank), "{} imports {name}", path.display());
            imports += 1;
        }
    }
    assert!(imports > layers.len(), "the imports were not found");
}

#[test]
fn no_import_of_the_client_runs_upward() {
    let layers = "page values stored transport reconcile attempt run receipts durable resolver builder otel testing";
    check("src", &Vec::from_iter(words(layers)));
}

#[test]
fn no_import_of_the_proxy_runs_upward() {
    check("../proxy/src", &["protocol", "engine", "server", "layer"]);
}
