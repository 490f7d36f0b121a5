//! Tells mutations from queries, and finds the key among a mutation's arguments.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use apollo_parser::{
    Parser, SyntaxNode,
    cst::{self, CstNode},
};
use semel_core::refusal::Code;

use super::{HASH, UNKNOWN_HASH, document};
use crate::protocol::{
    bounds::{GRAPHQL_BATCH_MAX, INLINE_BYTES_MAX},
    call::{is_array, items, member, string},
    form, identity, json_pointer,
    key::{self, Key},
    key_source::Message,
    problem::Problem,
};

pub(crate) const DEFAULT_ARGUMENT: &str = "idempotencyKey";
/// Largest document that is parsed.
const DOCUMENT_BYTES_MAX: usize = 256 << 10;
/// Text of persisted queries that is parsed for one request. Beyond it the client must send the text, so that a small
/// request never costs much.
const PERSISTED_BYTES_MAX: usize = INLINE_BYTES_MAX;
/// Nesting of a document.
const DEPTH_MAX: usize = 100;
/// Levels of a variable's value that are searched for the key.
const INPUT_DEPTH_MAX: usize = 8;

/// The persisted queries that were seen, by the SHA-256 of their text.
pub(crate) trait Documents {
    fn get(&self, hash: &str) -> Option<Known>;
    fn insert(&self, text: &str, known: Known);
}

/// What is remembered of a persisted query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    /// It has no mutation, so it need not be parsed again.
    ReadOnly,
    Text(Arc<str>),
}

#[derive(Debug)]
pub(crate) enum Operation {
    /// A query or a subscription, or a batch of them.
    ReadOnly,
    Keyed(Key),
    /// It is or may be a mutation. The text says why it has no key.
    Unkeyed(String),
}

/// Reads a request that has no key outside its document. `argument` names the argument or input field with the key.
pub(crate) fn operation(message: Message<'_>, argument: &str, known: &impl Documents) -> Result<Operation, Problem> {
    let is_json = identity::media_type(message.headers).is_some_and(|kind| identity::is_json_type(&kind));
    let Some(batch) = items(message.body, GRAPHQL_BATCH_MAX).filter(|_| is_json) else {
        return Ok(unkeyed(&format!("the body is not JSON with up to {GRAPHQL_BATCH_MAX} GraphQL requests")));
    };
    // Some servers prefer the URL's parameters to the body's.
    if form::fields(message.query.as_bytes()).any(|(name, _)| name == b"query" || name == b"variables") {
        return Ok(unkeyed("the URL holds a part of the GraphQL request"));
    }
    let (mut verdict, mut bytes_left) = (Operation::ReadOnly, PERSISTED_BYTES_MAX);
    for request in batch {
        let parsed = match (document(request), string(request, HASH)) {
            (Some(text), hash) => {
                let parsed = parse(&text);
                if hash.is_some() {
                    remember(&text, parsed.as_ref().ok(), known);
                }
                parsed
            }
            (None, Some(hash)) => match known.get(&hash) {
                Some(Known::ReadOnly) => continue,
                Some(Known::Text(text)) if text.len() <= bytes_left => {
                    bytes_left -= text.len();
                    parse(&text)
                }
                _ => return Err(Problem::new(Code::KeyMissing, UNKNOWN_HASH).with_status(200)),
            },
            (None, None) => parse(""),
        };
        let operation = match parsed {
            Ok(root) => read(&root, request, message.query, argument)?,
            Err(reason) => Operation::Unkeyed(reason),
        };
        match operation {
            Operation::ReadOnly => {}
            Operation::Keyed(_) if is_array(message.body) => {
                let detail = "a mutation with an idempotency key can't be part of a batch; send it by itself";
                return Err(Problem::new(Code::KeyInvalid, detail));
            }
            mutation => verdict = mutation,
        }
    }
    Ok(verdict)
}

fn unkeyed(reason: &str) -> Operation {
    Operation::Unkeyed(reason.to_owned())
}

fn remember(text: &str, root: Option<&SyntaxNode>, known: &impl Documents) {
    if root.is_some_and(|root| !operations(root).any(|one| is_mutation(&one))) {
        known.insert(text, Known::ReadOnly);
    } else if text.len() <= PERSISTED_BYTES_MAX {
        known.insert(text, Known::Text(text.into()));
    }
}

fn parse(text: &str) -> Result<SyntaxNode, String> {
    if text.is_empty() || text.len() > DOCUMENT_BYTES_MAX {
        return Err(format!("`query` is not a document of up to {DOCUMENT_BYTES_MAX} bytes"));
    }
    let tree = Parser::new(text).recursion_limit(DEPTH_MAX).parse();
    if let Some(error) = tree.errors().next() {
        return Err(format!("the document has a syntax error or is nested too deeply at byte {}", error.index()));
    }
    Ok(tree.document().syntax().clone())
}

fn operations(root: &SyntaxNode) -> impl Iterator<Item = cst::OperationDefinition> {
    root.children().filter_map(cst::OperationDefinition::cast)
}

fn is_mutation(operation: &cst::OperationDefinition) -> bool {
    operation.operation_type().is_some_and(|kind| kind.mutation_token().is_some())
}

fn read(root: &SyntaxNode, request: &[u8], url_query: &str, argument: &str) -> Result<Operation, Problem> {
    // Without one clear name, any operation of the document may be the one that runs.
    let mut in_url = form::fields(url_query.as_bytes()).filter(|field| field.0 == b"operationName");
    let chosen = string(request, "/operationName")
        .filter(|name| in_url.all(|field| field.1.as_deref() == Some(name.as_bytes())));
    let mut candidates: Vec<_> =
        operations(root).filter(|one| chosen.is_some() && name(one.name()) == chosen).collect();
    if candidates.is_empty() {
        candidates.extend(operations(root));
    }
    if !candidates.iter().any(is_mutation) {
        return Ok(Operation::ReadOnly);
    }
    let [mutation] = &candidates[..] else { return Ok(unkeyed("`operationName` does not choose one operation")) };
    let mut search = Search { argument, key: None };
    search
        .mutation(mutation, root, member(request, "/variables").unwrap_or_default())
        .map_err(|reason| Problem::new(Code::KeyInvalid, format!("the argument {argument}: {reason}")))?;
    Ok(search.key.map_or_else(|| unkeyed(&format!("the mutation has no {argument} argument")), Operation::Keyed))
}

fn name(name: Option<cst::Name>) -> Option<String> {
    Some(name?.ident_token()?.text().to_owned())
}

struct Search<'a> {
    argument: &'a str,
    key: Option<Key>,
}

impl Search<'_> {
    fn mutation(
        &mut self,
        mutation: &cst::OperationDefinition,
        root: &SyntaxNode,
        variables: &[u8],
    ) -> Result<(), String> {
        let mut fragments: HashMap<_, _> = (root.children().filter_map(cst::FragmentDefinition::cast))
            .filter_map(|fragment| Some((name(fragment.fragment_name()?.name())?, fragment.selection_set()?)))
            .collect();
        let mut key_variables = HashSet::new();
        let mut pending = Vec::from_iter(mutation.selection_set());
        while let Some(selections) = pending.pop() {
            key_variables.extend(self.literals(selections.syntax())?);
            let spreads = selections.syntax().descendants().filter_map(cst::FragmentSpread::cast);
            pending.extend(spreads.filter_map(|spread| fragments.remove(&name(spread.fragment_name()?.name())?)));
        }
        let mut defaults: HashMap<_, _> = (mutation.variable_definitions().iter())
            .flat_map(cst::VariableDefinitions::variable_definitions)
            .filter_map(|one| {
                Some((name(one.variable()?.name())?, one.default_value().and_then(|value| value.value())))
            })
            .collect();
        let mut given = HashMap::new();
        let add = |name: Result<&str, usize>, value| {
            given.extend(name.ok().filter(|name| defaults.contains_key(*name)).map(|name| (name.to_owned(), value)));
        };
        json_pointer::children(variables, add).map_err(|error| error.to_string())?;
        for (variable, default) in defaults.drain() {
            match (given.get(&variable), default, key_variables.contains(&variable)) {
                (Some(value), _, true) => self.found(value)?,
                (Some(value), _, false) => self.input(value, INPUT_DEPTH_MAX)?,
                (None, Some(default), true) => self.literal(&default)?,
                (None, Some(default), false) => drop(self.literals(default.syntax())?),
                (None, None, _) => {}
            }
        }
        Ok(())
    }

    /// Notes the keys that are written out below this node, and returns the variables that stand for one.
    fn literals(&mut self, node: &SyntaxNode) -> Result<Vec<String>, String> {
        let mut variables = Vec::new();
        for node in node.descendants() {
            let argument = cst::Argument::cast(node.clone()).map(|argument| (argument.name(), argument.value()));
            let field = argument.or_else(|| cst::ObjectField::cast(node).map(|field| (field.name(), field.value())));
            match field.and_then(|(field, value)| value.filter(|_| name(field).as_deref() == Some(self.argument))) {
                Some(cst::Value::Variable(variable)) => variables.extend(name(variable.name())),
                Some(value) => self.literal(&value)?,
                None => {}
            }
        }
        Ok(variables)
    }

    /// GraphQL writes numbers, `null` and one-line strings as JSON does.
    fn literal(&mut self, value: &cst::Value) -> Result<(), String> {
        value.syntax().first_token().map_or(Ok(()), |token| self.found(token.text().as_bytes()))
    }

    fn input(&mut self, json: &[u8], depth_left: usize) -> Result<(), String> {
        let mut result = Ok(());
        let visit = |name: Result<&str, usize>, value| {
            if result.is_ok() && depth_left > 0 {
                result = if name == Ok(self.argument) { self.found(value) } else { self.input(value, depth_left - 1) };
            }
        };
        json_pointer::children(json, visit).map_err(|error| error.to_string())?;
        result
    }

    fn found(&mut self, json: &[u8]) -> Result<(), String> {
        let text = match json {
            b"null" => return Ok(()),
            [b'-' | b'0'..=b'9', ..] => json.to_vec(),
            _ => string(json, "").ok_or("the key must be a one-line string or a number")?.into_bytes(),
        };
        let key = key::verbatim(text).map_err(|error| error.to_string())?;
        if self.key.get_or_insert_with(|| key.clone()).as_str() != key.as_str() {
            return Err("the request has several different keys; send each mutation by itself".to_owned());
        }
        Ok(())
    }
}
