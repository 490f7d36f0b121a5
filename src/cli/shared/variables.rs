//! Flags that come from environment variables follow the same rule as settings do: see `semel_runtime::variable`.

use std::{
    any::TypeId,
    ffi::OsStr,
    path::{Path, PathBuf},
};

use clap::{
    Arg, Command, Error,
    builder::{PathBufValueParser, StringValueParser, TypedValueParser},
    error::ErrorKind,
    parser::ValueSource,
};
use semel_runtime::variable;

/// Names that are stored with records stay as they are, and `Notifier` tells a shell command from a URL.
const VERBATIM: [&str; 3] = ["SEMEL_TENANT", "SEMEL_SERVICE", "SEMEL_NOTIFY"];
const DATA_DIR: &str = "SEMEL_DATA_DIR";

/// Applies [`Plain`] to every text and path that has a variable, in all subcommands.
pub(crate) fn checked(command: Command) -> Command {
    let check = |arg: Arg| {
        if arg.get_env().is_none_or(|name| VERBATIM.iter().any(|verbatim| name == *verbatim)) {
            return arg;
        }
        match arg.get_value_parser().type_id() {
            id if id == TypeId::of::<String>() => arg.value_parser(Plain(StringValueParser::new())),
            id if id == TypeId::of::<PathBuf>() => arg.value_parser(Plain(PathBufValueParser::new())),
            _ => arg,
        }
    };
    command.mut_args(check).mut_subcommands(checked)
}

/// Trims or refuses the value of a variable. A value on the command line is left as it is.
#[derive(Clone)]
pub(crate) struct Plain<P>(pub(crate) P);

impl<P: TypedValueParser> TypedValueParser for Plain<P> {
    type Value = P::Value;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<P::Value, Error> {
        self.0.parse_ref(command, arg, value)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<P::Value, Error> {
        let name = arg.and_then(Arg::get_env).filter(|_| source == ValueSource::EnvVariable);
        let Some((name, text)) = name.zip(value.to_str()) else { return self.parse_ref(command, arg, value) };
        let refuse = |reason: &str| Error::raw(ErrorKind::InvalidValue, format!("{}: {reason}\n", name.display()));
        let plain = variable::plain(text);
        // Releases up to 0.5.0 took the value as it was. The corrected path would be an empty directory.
        if name == DATA_DIR && plain != Ok(text) && Path::new(text).exists() {
            return Err(refuse(&format!(
                "the value has quotes, spaces or a comment around it, and the directory {text:?} exists under that \
                 name; move its data to the directory that you meant, and then correct the variable"
            )));
        }
        self.parse_ref(command, arg, plain.map_err(refuse)?.as_ref())
    }
}
