//! The user's commands that prepare a request and check a scenario.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context, Result, bail};

use super::{
    process::Shell,
    reply::Reply,
    request::{Header, Request, is_value_name},
    verdict::Verdict,
};

/// What a `--prepare` command has printed.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Prepared {
    pub headers: Vec<Header>,
    values: BTreeMap<String, String>,
}

impl Prepared {
    fn parse(output: &str) -> Result<Self> {
        let mut prepared = Self::default();
        for line in output.trim_start_matches('\u{feff}').lines().map(str::trim).filter(|line| !line.is_empty()) {
            match line.split_once('=').filter(|(name, _)| is_value_name(name.trim_end())) {
                Some((name, value)) => drop(prepared.values.insert(name.trim().to_owned(), value.trim().to_owned())),
                None => prepared.headers.push(Header::parse(line).ok().with_context(|| {
                    format!(
                        "it must print only lines such as `Header: value` and `name=value`; send other output to \
                         /dev/null. It printed:\n{line}"
                    )
                })?),
            }
        }
        Ok(prepared)
    }

    pub(super) fn apply(&self, request: &Request) -> Request {
        self.values.iter().fold(request.with_headers(&self.headers), |own, (name, value)| own.with_value(name, value))
    }

    pub(super) fn signs_in(&self) -> bool {
        self.headers.iter().any(|header| matches!(header.name.as_str(), "authorization" | "cookie"))
    }

    /// Replaces what a later run of the command has printed, and keeps the rest.
    pub(super) fn update(&mut self, later: Self) {
        self.headers.retain(|own| later.headers.iter().all(|header| header.name != own.name));
        self.headers.extend(later.headers);
        self.values.extend(later.values);
    }
}

/// Runs a command that prepares `request`, or only signs its user in again before a retry.
pub(super) async fn prepare(
    command: &str,
    request: &Request,
    is_retry: bool,
    shell: &Shell,
    scratch: &Path,
) -> Result<Prepared> {
    let (body, headers) = (scratch.join("request-body"), scratch.join("request-headers"));
    let lines = request.caller_headers().map(|Header { name, value }| format!("{name}: {value}\n"));
    fs::write(&body, &request.body).and(fs::write(&headers, String::from_iter(lines)))?;
    let shell = shell.with("KEY", request.key()).with("BODY", body.display()).with("HEADERS", headers.display());
    let output = shell.with("RETRY", if is_retry { "1" } else { "" }).output(command).await;
    let prepared = output.and_then(|output| Prepared::parse(&output));
    let prepared = prepared.with_context(|| format!("can't prepare the request with `{command}`"))?;
    if let Some(name) = prepared.apply(request).missing_value() {
        bail!("the request has {{{{prepared.{name}}}}}, so `{command}` must print a line {name}=VALUE");
    }
    Ok(prepared)
}

/// Runs the `--check` command. Returns its output if the invariant is broken.
pub(super) async fn check(
    command: &str,
    verdict: Verdict,
    reply: &Reply,
    shell: &Shell,
    scratch: &Path,
) -> Result<Option<String>> {
    let response = scratch.join("response-body");
    fs::write(&response, reply.body())?;
    let shell =
        shell.with("VERDICT", verdict.word()).with("STATUS", reply.status()).with("RESPONSE", response.display());
    let shell = shell.with("LOCATION", reply.header("location").unwrap_or_default());
    let ended = shell.run(command).await.with_context(|| format!("can't run --check `{command}`"))?;
    match ended.status.code() {
        Some(0) => Ok(None),
        Some(1) => Ok(Some(ended.printed())),
        _ => bail!(
            "can't run --check `{command}`: it must exit with 0, or with 1 if the invariant is broken. It failed ({}) \
             and printed:\n{}",
            ended.status,
            ended.printed()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_printed_value_arrives_unchanged(value in "[!-~]([ -~]{0,20}[!-~])?", end in "\r?\n") {
            let request = Request::load("curl 'localhost/a?b={{prepared.b}}' -d 'b={{prepared.b}}'", Path::new(".")).unwrap();
            assert_eq!(request.missing_value().as_deref(), Some("b"));
            let request = Prepared::parse(&format!("b={value}{end}{end}Cookie: a={value}{end}")).unwrap().apply(&request);
            for form in [&request.body, &request.target.as_bytes()[3..]] {
                assert_eq!(url::form_urlencoded::parse(form).next().unwrap().1, value);
            }
            assert_eq!((request.header("cookie"), request.missing_value()), (Some(&*format!("a={value}")), None));
        }
    }
}
