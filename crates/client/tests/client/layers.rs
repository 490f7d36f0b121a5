//! The core of durable functions depends on none of the older forms.

use std::{fs, path::Path};

/// Only these may use `legacy`: the crate's root, which exports both, and the `Steps` that both get.
const FRONT: [&str; 4] = ["legacy", "lib.rs", "steps", "tests"];

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').filter(|word| !word.is_empty())
}

/// What follows `crate::` or `super::`: one name, or a group in braces up to the end of its `use`.
fn imported(code: &str) -> Vec<&str> {
    let paths = ["crate::", "super::"].into_iter().flat_map(|root| code.split(root).skip(1));
    let names = |path| match str::strip_prefix(path, '{') {
        Some(group) => words(group.split(';').next().unwrap()).collect(),
        None => Vec::from_iter(words(path).next()),
    };
    paths.flat_map(names).collect()
}

fn code_of(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    text.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// No module behind the front imports from it, so none does through another one either.
#[test]
fn only_the_front_imports_the_older_forms() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let exports = code_of(&root.join("legacy/mod.rs"));
    let mut forbidden: Vec<_> = words(&exports).filter(|word| word.starts_with(char::is_uppercase)).collect();
    forbidden.extend(["legacy", "steps", "Steps", "OptionalSteps"]);
    assert!(forbidden.contains(&"Claim"));
    let list = |directory: &Path| fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut left: Vec<_> = list(&root).filter(|path| !FRONT.iter().any(|name| path.ends_with(name))).collect();
    while let Some(path) = left.pop() {
        if path.is_dir() {
            left.extend(list(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = code_of(&path);
            let found: Vec<_> = imported(&code).into_iter().filter(|name| forbidden.contains(name)).collect();
            assert!(found.is_empty(), "{} imports {found:?}", path.display());
        }
    }
}
