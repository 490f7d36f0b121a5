//! How an actor is shown to a person. Histories store `token:ID`, and people appear under that token's note.
//!
//! A note is looked up when it is shown, so a revoked or expired token keeps its name until the cluster deletes it.
//! Anybody who makes a token chooses its note, so the name ends with the start of the id, and two tokens never look alike.
//! The actors of static tokens, certificates and JWTs contain a name already, and are shown as they are stored.

use std::{collections::BTreeMap, sync::Arc};

use semel_records::data::Token;
use semel_storage::encryption::Cipher;

use super::{
    Caller, Method, Scope,
    caller::OPEN_ACTOR,
    scope::{TOKEN_ACTOR_PREFIX, TokenScope},
    token::{ID_BYTES, id_text, parse_id},
};

const ID_CHARS: usize = ID_BYTES * 8 / 5;
/// How much of its token's id a name has.
const SHOWN_ID_CHARS: usize = 6;
/// A longer note is cut.
const NOTE_CHARS_MAX: usize = 48;

/// The id of a token.
pub type TokenId = [u8; ID_BYTES];
type Lookup = dyn Fn(&TokenId) -> Option<String> + Send + Sync;

/// Names actors for one reader. Use it only to show them: comparisons and stored texts need the actor itself.
#[derive(Clone, Default)]
pub struct People(Option<Arc<Lookup>>);

impl People {
    pub(super) fn new(note: impl Fn(&TokenId) -> Option<String> + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(note)))
    }

    /// Those with these tokens and notes.
    pub(crate) fn of(notes: BTreeMap<TokenId, String>) -> Self {
        Self::new(move |id| notes.get(id).cloned())
    }

    /// An actor's name, such as `Alice (token 7kq2mx)`.
    pub fn name(&self, actor: &str) -> String {
        if actor == OPEN_ACTOR { "an anonymous user".to_owned() } else { self.named_in(actor) }
    }

    /// A text with the names of the tokens that it mentions, as evidence does in "confirmed by token:…".
    pub fn named_in(&self, text: &str) -> String {
        let (mut named, mut copied) = (String::new(), 0);
        for (start, id) in mentions(text) {
            let Some(note) = self.0.as_ref().and_then(|note| note(&id)) else { continue };
            named += &format!("{}{note}{}", &text[copied..start], mark(&id));
            copied = start + TOKEN_ACTOR_PREFIX.len() + ID_CHARS;
        }
        named + &text[copied..]
    }
}

/// What follows a note.
fn mark(id: &TokenId) -> String {
    format!(" (token {})", &id_text(id)[..SHOWN_ID_CHARS])
}

/// The tokens that a text names as actors, each with its byte offset.
pub(crate) fn mentions(text: &str) -> impl Iterator<Item = (usize, TokenId)> {
    text.match_indices(TOKEN_ACTOR_PREFIX).filter_map(|(start, prefix)| {
        let (id, rest) = text[start + prefix.len()..].split_at_checked(ID_CHARS)?;
        parse_id(id).filter(|_| !rest.starts_with(char::is_alphanumeric)).map(|id| (start, id))
    })
}

/// A token's note on one line, if the caller may see it. A caller sees its own. One that may read a tenant's histories
/// sees the notes of that tenant's tokens, and one that may list all tokens sees every note.
pub(crate) fn note(reader: &Caller, token: &Token, cipher: &Cipher) -> Option<String> {
    let may_know = match reader.scope() {
        _ if reader.token_id() == Some(token.id) => true,
        Scope::Tenant(own) => token.tenant.as_ref() == Some(own) && reader.permit(Method::History).is_ok(),
        Scope::Cluster | Scope::Open => true,
    };
    let note = may_know.then(|| TokenScope::open(&token.scope, token.id, cipher)?.note)??;
    let line = note.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(NOTE_CHARS_MAX) {
        Some((end, _)) => Some(format!("{}…", line[..end].trim_end())),
        None => Some(line).filter(|line| !line.is_empty()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_known_id_gets_a_name() {
        let [known, other] = [1, 2].map(|byte| id_text(&[byte; ID_BYTES]));
        let people = People::of([([1; ID_BYTES], "Zoë".to_owned())].into());
        assert_eq!(people.name(&format!("token:{known}")), "Zoë (token aeaqca)");
        assert_eq!(people.name("open"), "an anonymous user");
        assert_eq!(
            people.named_in(&format!("open (found by token:{other}) (confirmed by token:{known})")),
            format!("open (found by token:{other}) (confirmed by Zoë (token aeaqca))")
        );
        for actor in ["oidc:okta:ann", "file:billing", "token:", "token:äaaaaaaaaaaaaaä", &format!("token:{known}a")]
        {
            assert_eq!(people.name(actor), actor);
        }
    }
}
