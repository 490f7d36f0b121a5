//! The options of a crash test, from the command line and from a TOML file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read,
    net::{IpAddr, Ipv4Addr, ToSocketAddrs},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use semel_core::text_position::line_and_column;
use semel_runtime::{duration::Unit, text_file};
use serde::Deserialize;

use super::{
    counts::Effect,
    decline::Decline,
    dependency::target::Target,
    request::{self, Header, Request},
    scenario::Scenario,
};

/// The largest file that is read: settings, a request, or a body.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Unlike the other keys, these are also valid names of effects.
pub(super) const HOOK_KEYS: [&str; 5] = ["prepare", "prepare_other_user", "check", "confirm", "may_differ"];
/// The proxy's configuration if no file is given. It takes only a 401 for a refusal before any effect.
const PROXY_DEFAULT: &str = "[proxy]\ncredential_headers = [\"Authorization\"]\nrelease = [401]\n";
const WAIT_DEFAULT: Duration = Duration::from_secs(30);
const WAIT_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Default, Args)]
pub(super) struct Options {
    /// Shell command that runs the application. It must listen on $PORT, and find Semel in $SEMEL_ENDPOINT.
    #[arg(long, value_name = "COMMAND")]
    start: Option<String>,
    /// The request: an .http file, a file with a curl command, or the curl command itself.
    #[arg(long, value_name = "FILE")]
    request: Option<String>,
    /// An effect of the request, and a shell command that prints its count. Can be repeated.
    #[arg(long, value_name = "NAME=COMMAND", value_parser = pair)]
    effect: Vec<(String, String)>,
    /// A provider, mail server or database to fail. The application gets a relay's URL in $VARIABLE. Can be repeated.
    #[arg(long, value_name = "VARIABLE=URL", value_parser = pair)]
    dependency: Vec<(String, String)>,
    /// How a provider refuses, such as PROVIDER_URL='402 {"error": "declined"}'. A path may follow the variable.
    #[arg(long, value_name = "VARIABLE=ANSWER", value_parser = pair)]
    decline: Vec<(String, String)>,
    /// Allow dependencies that are not on loopback.
    #[arg(long)]
    remote_dependencies: bool,
    /// Shell command that runs before each new request. It may print headers, and NAME=VALUE for {{prepared.NAME}}.
    #[arg(long, value_name = "COMMAND")]
    prepare: Option<String>,
    /// The same for another user, whom it signs in.
    #[arg(long, value_name = "COMMAND")]
    prepare_other_user: Option<String>,
    /// Shell command that runs after each scenario, and exits with 1 if the application's invariant is broken.
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// Shell command that acts as the customer whenever a call waits. It gets the wait's data in $DATA.
    #[arg(long, value_name = "COMMAND")]
    confirm: Option<String>,
    /// What may differ in a retry: status, location, body, or the name of a field or header. Can be repeated.
    #[arg(long, value_name = "NAME")]
    may_differ: Vec<String>,
    /// Another user's credentials, NAME: VALUE. The value may contain $(COMMAND). Can be repeated.
    #[arg(long, value_name = "HEADER")]
    other_user: Vec<String>,
    /// New credentials for the request's own user, in the same form. They are also used after a 401.
    #[arg(long, value_name = "HEADER")]
    login: Vec<String>,
    /// Put `semel proxy` in front of the application, with this configuration file if one is given.
    #[arg(long, value_name = "FILE")]
    proxy: Option<Option<PathBuf>>,
    /// Shell command that runs a gateway just before the application, from $PORT to $UPSTREAM.
    #[arg(long, value_name = "COMMAND")]
    gateway: Option<String>,
    /// The application does not use Semel. It is then killed at more moments.
    #[arg(long, conflicts_with = "proxy")]
    without_semel: bool,
    /// Where the started application listens. Default: 127.0.0.1, whatever host the request names.
    #[arg(long, value_name = "HOST")]
    host: Option<String>,
    /// How long to wait for a late effect or a lock. A start, a response or a command gets twice that. Default: 30s.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    wait: Option<u32>,
    /// Leave out this scenario, and list it as skipped. Can be repeated.
    #[arg(long, value_name = "SCENARIO", value_delimiter = ',')]
    skip: Vec<Scenario>,
}

/// The settings file. Its keys are the options' names.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingsFile {
    start: Option<String>,
    request: Option<String>,
    #[serde(default, alias = "effects")]
    effect: BTreeMap<String, String>,
    #[serde(default, alias = "dependencies")]
    dependency: BTreeMap<String, String>,
    #[serde(default, alias = "declines")]
    decline: BTreeMap<String, StatusOrText>,
    #[serde(default, alias = "remote-dependencies")]
    remote_dependencies: bool,
    prepare: Option<String>,
    #[serde(alias = "prepare-other-user")]
    prepare_other_user: Option<String>,
    check: Option<String>,
    confirm: Option<String>,
    #[serde(default, alias = "may-differ")]
    may_differ: Texts,
    #[serde(default, alias = "other-user")]
    other_user: Texts,
    #[serde(default)]
    login: Texts,
    proxy: Option<ProxySetting>,
    gateway: Option<String>,
    #[serde(default, alias = "without-semel")]
    without_semel: bool,
    host: Option<String>,
    wait: Option<String>,
    #[serde(default)]
    skip: Texts,
}

#[derive(Default, Deserialize)]
#[serde(untagged, expecting = "expected a string or a list of strings")]
enum Texts {
    One(String),
    Several(Vec<String>),
    #[default]
    #[serde(skip)]
    None,
}

impl Texts {
    fn into_vec(self) -> Vec<String> {
        match self {
            Texts::One(text) => vec![text],
            Texts::Several(texts) => texts,
            Texts::None => Vec::new(),
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a status and a body in one string")]
enum StatusOrText {
    Status(u16),
    Text(String),
}

impl StatusOrText {
    fn into_text(self) -> String {
        match self {
            Self::Status(status) => status.to_string(),
            Self::Text(text) => text,
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected true, false or the name of a file")]
enum ProxySetting {
    Switch(bool),
    File(PathBuf),
}

impl Options {
    /// Reads a settings file, whose paths are relative to `directory`.
    fn parse(text: &str, directory: &Path) -> Result<Self> {
        let text = text.trim_start_matches('\u{feff}');
        let file: SettingsFile = toml::from_str(text).map_err(|error| {
            let (line, _) = line_and_column(text.as_bytes(), error.span().map_or(0, |span| span.start));
            anyhow!("line {line}: {}", text_file::toml_reason(text, &error))
        })?;
        let keys = ["start", "request", "other_user", "login", "proxy", "gateway", "host", "wait", "skip"];
        if let Some(name) = keys.into_iter().find(|name| file.effect.contains_key(*name)) {
            bail!("`{name}` stands below [effect], where it would name an effect; move it above");
        }
        if let Some(name) = keys.into_iter().chain(HOOK_KEYS).find(|name| file.dependency.contains_key(*name)) {
            bail!("`{name}` stands below [dependency], where it would name a variable; move it above");
        }
        if let Some(name) = keys.into_iter().chain(HOOK_KEYS).find(|name| file.decline.contains_key(*name)) {
            bail!("`{name}` stands below [decline], where it would name a provider; move it above");
        }
        let in_directory =
            |text: String| if request::is_curl(&text) { text } else { directory.join(text).display().to_string() };
        let skip = file.skip.into_vec().into_iter().map(|name| name.parse());
        Ok(Self {
            start: file.start,
            request: file.request.map(in_directory),
            effect: file.effect.into_iter().collect(),
            dependency: file.dependency.into_iter().collect(),
            decline: file.decline.into_iter().map(|(calls, answer)| (calls, answer.into_text())).collect(),
            remote_dependencies: file.remote_dependencies,
            prepare: file.prepare,
            prepare_other_user: file.prepare_other_user,
            check: file.check,
            confirm: file.confirm,
            may_differ: file.may_differ.into_vec(),
            other_user: file.other_user.into_vec(),
            login: file.login.into_vec(),
            proxy: match file.proxy {
                None | Some(ProxySetting::Switch(false)) => None,
                Some(ProxySetting::Switch(true)) => Some(None),
                Some(ProxySetting::File(path)) => Some(Some(directory.join(path))),
            },
            gateway: file.gateway,
            without_semel: file.without_semel,
            host: file.host,
            wait: file.wait.as_deref().map(duration_ms).transpose().map_err(|why| anyhow!("`wait`: {why}"))?,
            skip: skip.collect::<Result<_, String>>().map_err(|why| anyhow!("`skip`: {why}"))?,
        })
    }

    /// Takes from `file` whatever is not set here.
    fn or(self, file: Self) -> Self {
        fn first<T>(own: Vec<T>, other: Vec<T>) -> Vec<T> {
            if own.is_empty() { other } else { own }
        }
        Self {
            start: self.start.or(file.start),
            request: self.request.or(file.request),
            effect: first(self.effect, file.effect),
            dependency: first(self.dependency, file.dependency),
            decline: first(self.decline, file.decline),
            remote_dependencies: self.remote_dependencies || file.remote_dependencies,
            prepare: self.prepare.or(file.prepare),
            prepare_other_user: self.prepare_other_user.or(file.prepare_other_user),
            check: self.check.or(file.check),
            confirm: self.confirm.or(file.confirm),
            may_differ: first(self.may_differ, file.may_differ),
            other_user: first(self.other_user, file.other_user),
            login: first(self.login, file.login),
            proxy: self.proxy.or(file.proxy),
            gateway: self.gateway.or(file.gateway),
            without_semel: self.without_semel || file.without_semel,
            host: self.host.or(file.host),
            wait: self.wait.or(file.wait),
            skip: first(self.skip, file.skip),
        }
    }
}

/// Checked options.
pub(super) struct Settings {
    /// Where the user's commands run.
    pub directory: PathBuf,
    pub start: String,
    pub request: Request,
    pub effects: Vec<Effect>,
    pub dependencies: Vec<Target>,
    pub declines: Vec<Decline>,
    pub confirm: Option<String>,
    pub may_differ: Vec<String>,
    pub prepare: Option<String>,
    pub prepare_other_user: Option<String>,
    pub check: Option<String>,
    pub other_user: Vec<Header>,
    pub login: Vec<Header>,
    /// The text of the proxy's configuration, if there is a proxy.
    pub proxy: Option<String>,
    pub gateway: Option<String>,
    pub without_semel: bool,
    pub host: IpAddr,
    pub wait: Duration,
    pub skip: Vec<Scenario>,
}

impl Settings {
    pub(super) fn load(mut options: Options, file: Option<&Path>) -> Result<Self> {
        let directory = file.and_then(Path::parent).filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        if let Some(path) = file {
            let from_file = Options::parse(&read_text(path)?, directory);
            options = options.or(from_file.with_context(|| path.display().to_string())?);
        }
        let start = options.start.filter(|command| !command.trim().is_empty());
        let start = start.context("--start is missing: give the command that runs your application on $PORT")?;
        let request = options.request.context("--request is missing: give an .http file or a curl command")?;
        ensure!(
            !options.effect.is_empty(),
            "--effect is missing: name each effect and a command that counts it, such as --effect mails='wc -l < outbox'"
        );
        ensure!(!options.without_semel || options.proxy.is_none(), "--without-semel can't be combined with --proxy");
        // A quote shows that the `=` belongs to the command.
        let is_name = |name: &&String| !name.is_empty() && !name.contains(['\'', '"']);
        let names: BTreeSet<_> = options.effect.iter().map(|(name, _)| name).filter(is_name).collect();
        ensure!(names.len() == options.effect.len(), "each --effect needs a name of its own: NAME=COMMAND");
        let wait = options.wait.map_or(WAIT_DEFAULT, |ms| Duration::from_millis(ms.into()));
        ensure!(wait >= WAIT_MIN, "--wait must be at least 1s");
        let headers = |lines: &[String], option: &'static str| {
            lines.iter().map(|line| Header::parse(line).context(option)).collect::<Result<Vec<_>>>()
        };
        let target = |(variable, url): &(String, String)| Target::parse(variable, url, options.remote_dependencies);
        let dependencies = options.dependency.iter().map(target).collect::<Result<Vec<_>>>()?;
        let names: BTreeSet<_> = dependencies.iter().map(|target| &target.name).collect();
        ensure!(names.len() == dependencies.len(), "each --dependency needs a variable that differs by more than _URL");
        let decline = |(calls, answer): &(String, String)| Decline::parse(calls, answer, &dependencies);
        let declines = options.decline.iter().map(decline).collect::<Result<_>>()?;
        let request = Request::load(&request, directory)?;
        if let Some(name) = request.missing_value().filter(|_| options.prepare.is_none()) {
            bail!("the request has {{{{prepared.{name}}}}}, so give a --prepare command that prints {name}=VALUE");
        }
        let proxy = options.proxy.map(|path| path.as_deref().map_or(Ok(PROXY_DEFAULT.to_owned()), read_text));
        Ok(Self {
            directory: directory.to_owned(),
            start,
            request,
            dependencies,
            declines,
            confirm: options.confirm,
            may_differ: options.may_differ,
            prepare: options.prepare,
            prepare_other_user: options.prepare_other_user,
            check: options.check,
            effects: options.effect.into_iter().map(|(name, command)| Effect { name, command }).collect(),
            other_user: headers(&options.other_user, "--other-user")?,
            login: headers(&options.login, "--login")?,
            proxy: proxy.transpose()?,
            gateway: options.gateway,
            without_semel: options.without_semel,
            host: options.host.as_deref().map_or(Ok(Ipv4Addr::LOCALHOST.into()), address_of)?,
            wait,
            skip: options.skip,
        })
    }

    /// How long a start, a response or a command may take.
    pub(super) fn timeout(&self) -> Duration {
        self.wait * 2
    }
}

fn duration_ms(text: &str) -> Result<u32, String> {
    u32::try_from(Unit::MILLISECONDS.parse(text)?).map_err(|_| "the longest duration is 49d".to_owned())
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn address_of(host: &str) -> Result<IpAddr> {
    let found = (host.trim_matches(['[', ']']), 0).to_socket_addrs().ok();
    let address = found.and_then(|addresses| addresses.min_by_key(|address| address.is_ipv6()));
    address.map(|address| address.ip()).context("--host must be a host name or an IP address, without a port")
}

pub(super) fn read_bytes(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .with_context(|| format!("can't read {}", path.display()))?;
    ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "{} is larger than {} MiB", path.display(), FILE_BYTES_MAX >> 20);
    Ok(bytes)
}

pub(super) fn read_text(path: &Path) -> Result<String> {
    let bytes = read_bytes(path)?;
    let text = text_file::decode(&bytes).map_err(|(line, why)| anyhow!("{}: line {line}: {why}", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "start = './shop'\nrequest = 'a.http'\nother_user = 'X-User: b'\nproxy = 'proxy.toml'\n\
        wait = '5s'\nskip = ['sigterm']\n[effect]\nmails = 'wc -l < outbox'\n";

    #[test]
    fn the_command_line_overrides_a_file_whose_paths_are_its_own() {
        let file = Options::parse(&format!("\u{feff}{}", FILE.replace('\n', "\r\n")), Path::new("ci")).unwrap();
        let options = Options { start: Some("./other".to_owned()), ..Options::default() }.or(file);
        assert_eq!((options.start.unwrap(), options.request.unwrap()), ("./other".into(), "ci/a.http".into()));
        assert_eq!((options.proxy, options.wait), (Some(Some("ci/proxy.toml".into())), Some(5000)));
        assert_eq!((options.other_user, options.skip), (vec!["X-User: b".into()], vec![Scenario::Sigterm]));
    }

    #[test]
    fn a_mistake_in_the_file_is_named() {
        let error = |text: &str| Options::parse(text, Path::new(".")).unwrap_err().to_string();
        assert!(error("\nstrat = 'x'").starts_with("line 2: unknown field `strat`"));
        assert!(error("start = “x”").contains("typographic quotes"));
        assert!(error("skip = 'sigtrem'").contains("sigterm"));
        assert!(error(&format!("{FILE}login = 'X-User: a'")).contains("move it above"));
        assert!(error("[dependency]\ncheck = 'true'").contains("move it above"));
    }

    #[test]
    fn fuzz_crash_test_settings() {
        let words = &["[effect]", "login", "true", " = ", "'''", "\n", "\u{feff}", "“", "kill-at-1ms"];
        semel_fuzz::Target { name: "crash_test_settings", good: vec![FILE.into()], words, cases: 2000 }
            .run(|_| {}, |input| Options::parse(&String::from_utf8_lossy(input), Path::new(".")).is_ok());
    }
}
