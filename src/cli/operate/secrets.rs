//! The encryption keys and static tokens of a node or a setup directory, by their public digests.

use std::collections::BTreeSet;

use semel_core::{id::hex, json::Json};
use semel_storage::encryption::key_file::KeyFile;

use crate::cli::shared::show::member;

/// Further names are only counted.
const NAMES_SHOWN_MAX: usize = 8;

/// A key's id and its check value.
pub(crate) type KeyId = (u32, String);

pub(crate) struct Secrets {
    pub(crate) keys: BTreeSet<KeyId>,
    pub(crate) tokens_digest: String,
    token_names: Vec<String>,
}

impl Secrets {
    /// From a node's status.
    pub(crate) fn of(status: &Json) -> Self {
        let tokens = status.member("static_tokens").unwrap_or(&Json::Null);
        Self {
            keys: items(status, "encryption_keys").iter().filter_map(key_id).collect(),
            tokens_digest: member(tokens, "digest"),
            token_names: items(tokens, "names").iter().filter_map(Json::as_str).map(str::to_owned).collect(),
        }
    }

    pub(crate) fn describe_tokens(&self) -> String {
        let names = &self.token_names;
        match names.len() {
            0 => "none".to_owned(),
            count if count > NAMES_SHOWN_MAX => format!("{count} tokens with digest {}", self.tokens_digest),
            _ => format!("{} with digest {}", names.join(", "), self.tokens_digest),
        }
    }
}

pub(crate) fn key_id(key: &Json) -> Option<KeyId> {
    Some((member(key, "id").parse().ok()?, member(key, "check")))
}

pub(crate) fn key_ids(file: &KeyFile) -> BTreeSet<KeyId> {
    file.ids().filter_map(|id| Some((id, hex(&file.key(id)?.check())))).collect()
}

pub(crate) fn items<'a>(object: &'a Json, name: &str) -> &'a [Json] {
    match object.member(name) {
        Some(Json::Array(items)) => items,
        _ => &[],
    }
}
