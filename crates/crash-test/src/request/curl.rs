//! curl commands, as browsers and API clients copy them.

use anyhow::{Context, Result, bail, ensure};
use url::form_urlencoded::byte_serialize;

use super::{Header, ReadFile, Request, basic_authorization, read_body, with_built_ins, words};

/// Options without a value that don't change the request.
const IGNORED: &str = "-s -S -i -v -k -L -f -N -# -0 -4 -6 --silent --show-error --include --verbose --insecure \
    --location --location-trusted --fail --fail-with-body --no-buffer --compressed --path-as-is --basic \
    --http1.0 --http1.1 --http2 --http3 --no-progress-meter --retry-connrefused --retry-all-errors";
/// The same with a value.
const IGNORED_WITH_VALUE: &str = "-o -w -m -c -D --output --write-out --max-time --cookie-jar --dump-header --retry \
    --connect-timeout --max-redirs --cacert --resolve";
/// The short options that take a value.
const SHORT_WITH_VALUE: &str = "XHdFubAeowmcD";
const BOUNDARY: &str = "semel-crash-test-boundary";

/// The command, if the text is one: without the comments, the prompt or the code fence around it.
pub(super) fn find(text: &str) -> Option<&str> {
    let mut rest = text.trim();
    while rest.starts_with('#') || rest.starts_with("//") || rest.starts_with("```") {
        rest = rest.split_once('\n')?.1.trim_start();
    }
    let command = rest.strip_prefix(['$', '>', '%']).unwrap_or(rest).trim_start();
    let (program, _) = command.split_once(char::is_whitespace)?;
    matches!(&*program.to_ascii_lowercase(), "curl" | "curl.exe").then(|| command.trim_end_matches("\n```"))
}

#[derive(Default)]
struct Command {
    method: Option<String>,
    urls: Vec<String>,
    headers: Vec<Header>,
    /// Headers that apply unless `headers` has their name.
    defaults: Vec<Header>,
    data: Vec<Vec<u8>>,
    parts: Vec<Vec<u8>>,
    has_data_in_query: bool,
    is_globbing_off: bool,
}

pub(super) fn parse(text: &str, read: ReadFile) -> Result<Request> {
    let words = words::split(text)?.iter().skip(1).map(|word| with_built_ins(word)).collect::<Result<Vec<_>>>()?;
    let (mut command, mut words) = (Command::default(), words.into_iter());
    while let Some(word) = words.next() {
        if word.starts_with("--") {
            command.option(&word, || words.next(), read)?;
        } else if let Some(letters) = word.strip_prefix('-') {
            for (at, letter) in letters.char_indices() {
                let attached = Some(letters[at + letter.len_utf8()..].to_owned()).filter(|rest| !rest.is_empty());
                command.option(&format!("-{letter}"), || attached.or_else(|| words.next()), read)?;
                if SHORT_WITH_VALUE.contains(letter) {
                    break;
                }
            }
        } else {
            command.urls.push(word);
        }
    }
    command.into_request()
}

impl Command {
    fn option(&mut self, name: &str, value: impl FnOnce() -> Option<String>, read: ReadFile) -> Result<()> {
        let value = || value().with_context(|| format!("curl's option {name} has no value"));
        let text_or_file = |value: String| match value.strip_prefix('@') {
            Some(file) => read_body(file, read),
            None => Ok(value.into_bytes()),
        };
        match name {
            "-X" | "--request" => self.method = Some(value()?),
            "--url" => self.urls.push(value()?),
            "-G" | "--get" => self.has_data_in_query = true,
            "-g" | "--globoff" => self.is_globbing_off = true,
            "-H" | "--header" => {
                let line = value()?;
                // `NAME;` is a header without a value, and `NAME:` is none.
                match line.strip_suffix(';').filter(|name| !name.contains(':')) {
                    Some(name) => self.headers.push(Header::parse(&format!("{name}:"))?),
                    None => self.headers.extend(Some(Header::parse(&line)?).filter(|header| !header.value.is_empty())),
                }
            }
            "-A" | "--user-agent" => self.defaults.push(Header::parse(&format!("user-agent: {}", value()?))?),
            "-e" | "--referer" => self.defaults.push(Header::parse(&format!("referer: {}", value()?))?),
            "-u" | "--user" => self.defaults.push(basic_authorization(&value()?)),
            "--oauth2-bearer" => self.defaults.push(Header::parse(&format!("authorization: Bearer {}", value()?))?),
            "-b" | "--cookie" => {
                let cookies = value()?;
                ensure!(cookies.contains('='), "cookie files are not supported; write {name} 'NAME=VALUE'");
                self.headers.push(Header::parse(&format!("cookie: {cookies}"))?);
            }
            "--data-raw" => self.data.push(value()?.into_bytes()),
            "--data-binary" => self.data.push(text_or_file(value()?)?),
            "-d" | "--data" | "--data-ascii" => {
                let value = value()?;
                let is_file = value.starts_with('@');
                self.data.push(text_or_file(value)?.into_iter().filter(|b| !is_file || !b"\r\n".contains(b)).collect());
            }
            "--json" => {
                self.defaults.extend(["content-type", "accept"].map(|name| Header::new(name, "application/json")));
                self.data.push(text_or_file(value()?)?);
            }
            "--data-urlencode" => {
                let value = value()?;
                let (field, content) = match (value.split_once('='), value.split_once('@')) {
                    (Some((field, text)), _) => (field, text.into()),
                    (None, Some((field, file))) => (field, read_body(file, read)?),
                    (None, None) => ("", value.clone().into_bytes()),
                };
                let (sign, encoded) =
                    (if field.is_empty() { "" } else { "=" }, String::from_iter(byte_serialize(&content)));
                self.data.push(format!("{field}{sign}{encoded}").into_bytes());
            }
            "-F" | "--form" => self.parts.push(part(&value()?, read)?),
            _ if IGNORED.split_whitespace().any(|ignored| ignored == name) => {}
            _ if IGNORED_WITH_VALUE.split_whitespace().any(|ignored| ignored == name) => drop(value()?),
            _ => bail!("curl's option {name} is not supported; remove it, or write the request as an .http file"),
        }
        Ok(())
    }

    fn into_request(mut self) -> Result<Request> {
        ensure!(!self.urls.is_empty(), "the curl command has no URL");
        ensure!(self.urls.len() == 1, "the curl command has several URLs; check its quotes");
        ensure!(self.data.is_empty() || self.parts.is_empty(), "the curl command has both --data and --form");
        let (mut url, mut body) = (self.urls.remove(0), self.data.join(&b'&'));
        if !self.is_globbing_off {
            // Browsers escape what curl would otherwise expand into several URLs.
            url = ["[", "]", "{", "}"].iter().fold(url, |url, sign| url.replace(&format!("\\{sign}"), sign));
        }
        let has_body = !self.has_data_in_query && self.data.len() + self.parts.len() > 0;
        if !self.parts.is_empty() {
            self.headers.retain(|header| header.name != "content-type");
            self.headers.push(Header::new("content-type", format!("multipart/form-data; boundary={BOUNDARY}")));
            body = [self.parts.concat(), format!("--{BOUNDARY}--\r\n").into_bytes()].concat();
        } else if has_body {
            self.defaults.push(Header::new("content-type", "application/x-www-form-urlencoded"));
        } else if !body.is_empty() {
            url.push(if url.contains('?') { '&' } else { '?' });
            url += &String::from_utf8_lossy(&std::mem::take(&mut body));
        }
        self.defaults.push(Header::new("accept", "*/*"));
        for header in self.defaults {
            if !self.headers.iter().any(|own| own.name == header.name) {
                self.headers.push(header);
            }
        }
        Request::new(self.method.as_deref().unwrap_or(if has_body { "POST" } else { "GET" }), &url, self.headers, body)
    }
}

/// One part of a multipart form: `NAME=TEXT` or `NAME=@FILE`, either with `;type=TYPE`.
fn part(argument: &str, read: ReadFile) -> Result<Vec<u8>> {
    let (name, value) = argument.split_once('=').context("curl's --form needs NAME=VALUE")?;
    let (value, kind) = value.rsplit_once(";type=").map_or((value, None), |(value, kind)| (value, Some(kind)));
    let unquoted = |text: &str| match text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
        Some(inner) => inner.replace("\\\"", "\"").replace("\\\\", "\\"),
        None => text.to_owned(),
    };
    let mut head = format!("--{BOUNDARY}\r\nContent-Disposition: form-data; name=\"{name}\"");
    let content = match value.strip_prefix('@').map(unquoted) {
        Some(file) => {
            head += &format!("; filename=\"{}\"", file.rsplit('/').next().unwrap_or_default());
            read_body(&file, read)?
        }
        None => unquoted(value).into_bytes(),
    };
    head.extend(kind.map(|kind| format!("\r\nContent-Type: {kind}")));
    Ok([head.as_bytes(), b"\r\n\r\n", &content, b"\r\n"].concat())
}
