//! Access to every setting by its dotted name. The `table!` macro implements it, so a new key needs no code here.

use serde::de::DeserializeOwned;
use toml::Value;

use super::{
    Source,
    duration::{Unit, to_numbers},
};

/// One setting, of any type.
pub(super) trait Setting {
    /// Leaves the setting unchanged if the value has the wrong type.
    fn assign(&mut self, value: Value) -> Result<(), String>;
}

impl<T: DeserializeOwned> Setting for T {
    fn assign(&mut self, value: Value) -> Result<(), String> {
        *self = value.try_into().map_err(|error: toml::de::Error| error.message().to_owned())?;
        Ok(())
    }
}

/// A table of the file, or a list of tables, which counts as one setting.
pub(super) trait Table {
    fn by_name(&mut self, table: &str) -> Vec<(String, &mut dyn Setting)>;
}

impl<T: DeserializeOwned> Table for Vec<T> {
    fn by_name(&mut self, table: &str) -> Vec<(String, &mut dyn Setting)> {
        vec![(table.to_owned(), self)]
    }
}

pub(super) fn dotted(table: &str, key: &str) -> String {
    if table.is_empty() { key.to_owned() } else { format!("{table}.{key}") }
}

/// The values of the settings that have one, except lists of tables.
pub(super) fn values(source: &Source) -> toml::Table {
    let tables = source.settings.tables().into_iter();
    let keys = tables.flat_map(|(table, _, keys)| keys.into_iter().map(move |key| (table, key)));
    keys.filter_map(|(table, key)| Some((dotted(table, key.name), key.value?.parse().ok()?))).collect()
}

/// Sets a setting from text without a type. The setting's own type decides how the text is read, so the cluster name
/// `007` stays a string.
pub(super) fn assign_text(key: &str, setting: &mut dyn Setting, text: &str) -> Result<(), String> {
    let text = text.trim();
    let Err(not_a_string) = setting.assign(text.into()) else { return Ok(()) };
    if setting.assign(Value::Array(Vec::new())).is_ok() {
        return setting.assign(list(text)?);
    }
    match (text.to_ascii_lowercase().parse::<Value>(), Unit::of_key(key)) {
        (Ok(value), _) => setting.assign(value),
        (Err(_), Some(unit)) => setting.assign(i64::try_from(unit.parse(text)?).unwrap_or(i64::MAX).into()),
        (Err(_), None) => Err(not_a_string),
    }
}

fn list(text: &str) -> Result<Value, String> {
    if !text.starts_with('[') {
        return Ok(text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect::<Vec<_>>().into());
    }
    let list: Value = serde_json::from_str(text)
        .or_else(|error| text.parse().map_err(|_| format!("expected a JSON list ({error})")))?;
    let entry = to_numbers(&format!("list={list}")).map_err(|(_, reason)| reason)?;
    entry.trim_start_matches("list=").parse().map_err(|error: toml::de::Error| error.message().to_owned())
}
