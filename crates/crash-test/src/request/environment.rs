//! The environment files in which JetBrains and Visual Studio keep the variables of `.http` files.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context, Result, anyhow, bail, ensure};
use semel_core::json::Json;
use semel_runtime::text_file::lookalike;
use url::Url;

use super::{comments, is_loopback};
use crate::settings::read_text;

/// An earlier file overrides a later one.
const FILES: [&str; 3] = ["http-client.private.env.json", "http-client.env.json.user", "http-client.env.json"];
/// Its variables belong to every environment.
const SHARED: &str = "$shared";
/// The usual names of a developer's own environment, best first.
const LOCAL_NAMES: [&str; 5] = ["local", "localhost", "dev", "development", "test"];
const ENVIRONMENTS_MAX: usize = 100;

/// The files of one directory.
#[derive(Default)]
pub(super) struct Environments {
    /// Each environment of each file.
    sections: Vec<(String, Json)>,
    /// Why the files can't be read. That is an error only for a request that needs them.
    problem: Option<String>,
}

impl Environments {
    /// Reads the nearest files in or above `directory`, up to the root of its repository, or else to `project`.
    pub(super) fn find(directory: &Path, project: &Path) -> Self {
        let [directory, project] = [directory, project].map(|path| Path::new(".").join(path).canonicalize().ok());
        let parents = Vec::from_iter(directory.iter().flat_map(|directory| directory.ancestors()));
        let root = parents.iter().position(|parent| parent.join(".git").exists());
        let root = root.or_else(|| parents.iter().position(|parent| Some(*parent) == project.as_deref()));
        let files =
            |parent: &&Path| Vec::from_iter(FILES.iter().map(|name| parent.join(name)).filter(|path| path.is_file()));
        let nearest = parents.iter().take(root.unwrap_or(0) + 1).map(files).find(|files| !files.is_empty());
        let mut found = Self::default();
        let read = nearest.iter().flatten().try_for_each(|path| {
            let text = read_text(path)?;
            found.add(&text).with_context(|| path.display().to_string())
        });
        read.map_or_else(|error| Self { sections: Vec::new(), problem: Some(format!("{error:#}")) }, |()| found)
    }

    /// Adds a file. Errors don't quote its values, which may be secrets.
    pub(super) fn add(&mut self, text: &str) -> Result<()> {
        const FORM: &str = r#"the file must have an object for each environment, as in {"local": {"user": "a"}}"#;
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let lines = comments::remove_from_json(&Vec::from_iter((1..).zip(text.lines())))?;
        let json = Vec::from_iter(lines.iter().map(|(_, line)| line.as_str())).join("\n");
        if json.trim().is_empty() {
            return Ok(());
        }
        let parsed = Json::parse(json.as_bytes()).map_err(|error| {
            let (before, after) = json.split_at(json.floor_char_boundary(error.offset()));
            let why = after.chars().next().and_then(lookalike).map_or_else(|| error.kind().to_string(), str::to_owned);
            anyhow!("line {}: {why}", lines[before.matches('\n').count()].0)
        });
        let Json::Object(mut sections) = parsed? else { bail!("{FORM}") };
        sections.retain(|(name, _)| name != "$schema");
        ensure!(sections.iter().all(|(_, variables)| matches!(variables, Json::Object(_))), "{FORM}");
        ensure!(
            sections.len() <= ENVIRONMENTS_MAX,
            "the file has more than {ENVIRONMENTS_MAX} environments; keep fewer"
        );
        self.sections.extend(sections);
        Ok(())
    }

    /// The environments that the user may mean, at least one. The test runs on this machine, so those that name it are
    /// preferred, and among them one with a usual name.
    pub(super) fn candidates(&self) -> Vec<Environment<'_>> {
        let own = || self.sections.iter().filter(|(name, _)| name != SHARED);
        let nearby = own().filter(|(name, all)| name.eq_ignore_ascii_case("local") || names_loopback(all));
        let mut names = BTreeSet::from_iter(nearby.map(|(name, _)| &**name));
        if names.is_empty() {
            names.extend(own().map(|(name, _)| &**name));
        }
        let local = LOCAL_NAMES.iter().find_map(|local| names.iter().find(|name| name.eq_ignore_ascii_case(local)));
        let names = match local {
            Some(name) => vec![*name],
            None if names.is_empty() => vec![SHARED],
            None => Vec::from_iter(names),
        };
        names.into_iter().map(|name| Environment { name, files: self }).collect()
    }
}

#[derive(Clone, Copy)]
pub(super) struct Environment<'a> {
    pub name: &'a str,
    files: &'a Environments,
}

impl Environment<'_> {
    /// Whether the files define any environment.
    pub(super) fn is_named(self) -> bool {
        self.name != SHARED
    }

    /// The value of a variable, or of a path such as `user.tags[0]`.
    pub(super) fn get(self, variable: &str) -> Result<Option<String>> {
        if let Some(problem) = &self.files.problem {
            bail!("{problem}");
        }
        let sections = |wanted| self.files.sections.iter().filter(move |(name, _)| name == wanted);
        let mut sections = sections(self.name).chain(sections(SHARED));
        match sections.find_map(|(_, all)| all.member(variable).or_else(|| at_path(all, variable))) {
            None => Ok(None),
            Some(Json::String(text)) => Ok(Some(text.clone())),
            Some(value @ (Json::Number(_) | Json::Bool(_))) => Ok(Some(value.to_text())),
            Some(_) => bail!("{{{{{variable}}}}} must be a text or a number in the environment `{}`", self.name),
        }
    }
}

fn at_path<'a>(json: &'a Json, path: &str) -> Option<&'a Json> {
    path.split(['.', '[']).try_fold(json, |json, step| match json {
        Json::Array(items) => items.get(step.strip_suffix(']')?.parse::<usize>().ok()?),
        _ => json.member(step),
    })
}

/// Whether a variable is a host or a URL on this machine.
fn names_loopback(variables: &Json) -> bool {
    let Json::Object(variables) = variables else { return false };
    variables.iter().filter_map(|(_, value)| value.as_str()).any(|value| {
        let rest = value.split_once("://").map_or(value, |(_, rest)| rest);
        // The port may be a variable. Under the scheme `tcp`, a number such as 2130706433 is not an address.
        let url = Url::parse(&format!("tcp://{}", rest.split_once(":{{").map_or(rest, |(host, _)| host)));
        url.is_ok_and(|url| url.host_str().is_some_and(is_loopback))
    })
}
