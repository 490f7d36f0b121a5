//! The outcome that a completed record will replay (S5), with `{{column}}` filled in from its row.

use std::collections::BTreeMap;

use semel_core::{json::Json, limits};

use super::{
    Error, cell,
    table::{Row, Table},
};
use crate::{
    rpc::request::content_type,
    service::{
        reconcile::outcome::Reader,
        request::{self, Headers, Payload},
    },
};

/// An outcome, or a template of one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The status in the caller's protocol.
    pub status: i32,
    /// The media type of the body.
    pub content_type: Option<String>,
    /// The headers to replay.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub body: Vec<u8>,
}

impl Outcome {
    /// Checks that the file has every column that the template names.
    pub(super) fn check_columns(&self, table: &Table) -> Result<(), Error> {
        for template in self.headers.values().map(String::as_str).chain(str::from_utf8(&self.body)) {
            substitute(template, |name| table.required_column(name).map(|_| String::new()))?;
        }
        Ok(())
    }

    /// Finds the mistakes that a template has with any row.
    ///
    /// # Errors
    /// If it is not JSON although it is meant to be, or this reader could not use it.
    pub fn check_template(&self, reader: Reader) -> Result<(), Error> {
        self.with(|_| Ok("1".to_owned()))?.check_for(reader)
    }

    /// Makes the check that the service makes when the verdict arrives.
    pub(super) fn check_for(&self, reader: Reader) -> Result<(), Error> {
        reader.check(&self.to_request()).map_err(|refusal| Error(refusal.detail.into_owned()))
    }

    /// The outcome of a plan's entry, as `Resolve` takes it.
    ///
    /// # Panics
    /// For a template whose headers no dry run has checked.
    pub fn to_request(&self) -> request::Outcome {
        request::Outcome {
            status: self.status,
            headers: Headers::parse(self.headers.clone()).expect("the dry run has checked them"),
            content_type: self.content_type.clone(),
            body: Payload(self.body.clone().into()),
            valid_until: None,
        }
    }

    pub(super) fn filled(&self, table: &Table, row: &Row) -> Result<Self, Error> {
        let value = |name: &str| {
            let value = row.value(Some(table.required_column(name)?));
            let damage = cell::damage(value).filter(|_| cell::is_scientific(value) || value.contains('\u{fffd}'));
            match damage {
                Some(damage) => Err(Error(format!("{} {damage}", cell::quoted(value)))),
                None => Ok(value.to_owned()),
            }
        };
        self.with(value)
    }

    fn with(&self, value: impl Fn(&str) -> Result<String, Error>) -> Result<Self, Error> {
        let mut outcome = self.clone();
        for header in outcome.headers.values_mut() {
            *header = substitute(header, &value)?;
        }
        if let Ok(body) = str::from_utf8(&self.body) {
            outcome.body = substitute(body, |name| Ok(self.escape(&value(name)?)))?.into_bytes();
        }
        outcome.checked()
    }

    fn has_type(&self, word: &str) -> bool {
        self.content_type.as_ref().is_some_and(|kind| kind.to_ascii_lowercase().contains(word))
    }

    fn is_json(&self) -> bool {
        let start = self.body.trim_ascii_start();
        let looks_like_it = matches!(start, [b'{' | b'[' | b'"', ..]) && !start.starts_with(b"{{");
        self.has_type("json") || self.content_type.is_none() && looks_like_it
    }

    fn escape(&self, value: &str) -> String {
        if self.is_json() {
            let quoted = Json::String(value.to_owned()).to_text();
            quoted[1..quoted.len() - 1].to_owned()
        } else if self.has_type("html") || self.has_type("xml") {
            maud::html! { (value) }.into_string().replace('\'', "&#39;")
        } else {
            value.to_owned()
        }
    }

    /// An outcome can never be changed, so a mistake must show in the dry run.
    pub(super) fn checked(self) -> Result<Self, Error> {
        let checked = Headers::parse(self.headers.clone()).and(self.content_type.clone().map(content_type).transpose());
        checked.map_err(|refusal| Error(refusal.detail.to_string()))?;
        if self.body.len() > limits::OUTCOME_BYTES_MAX as usize {
            return Err(Error(format!("the outcome's body is larger than {} bytes", limits::OUTCOME_BYTES_MAX)));
        }
        if self.is_json() && !self.body.is_empty() && Json::parse(&self.body).is_err() {
            let body = cell::quoted(&String::from_utf8_lossy(&self.body));
            return Err(Error(format!("the outcome's body {body} is not valid JSON; correct it")));
        }
        Ok(self)
    }
}

fn substitute(template: &str, value: impl Fn(&str) -> Result<String, Error>) -> Result<String, Error> {
    let (mut text, mut rest) = (String::new(), template);
    while let Some((before, (name, after))) =
        rest.split_once("{{").and_then(|(before, inside)| Some((before, inside.split_once("}}")?)))
    {
        text += before;
        text += &value(name.trim())?;
        rest = after;
    }
    Ok(text + rest)
}
