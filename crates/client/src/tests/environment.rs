//! Settings from environment variables, and token files.

use std::{fs, time::Duration};

use semel_core::refusal::Code;
use semel_proto::v1;
use tokio::time::{sleep, timeout};

use super::fake::{Call, Reply, serve, usual};
use crate::{Builder, Client, Error, transport::credential::read_secret};

fn connect(variables: &[(&str, &str)]) -> Result<Client, Error> {
    let lookup = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
    Builder::from_variables(lookup)?.connect_lazy()
}

#[tokio::test]
async fn a_renewed_token_file_replaces_the_open_session() {
    let server = serve(|call, _| usual(call)).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "\u{feff}first\r\n").unwrap();
    let (endpoints, token) = (format!(" {0}, http://{0}/ ,", server.address), format!("@{}", file.path().display()));
    let variables =
        [("SEMEL_ENDPOINT", &*endpoints), ("SEMEL_TOKEN", &token), ("SEMEL_TENANT", "acme"), ("SEMEL_CA", "")];
    let client = connect(&variables).unwrap();
    let get = async || client.get(v1::GetRequest::default()).await.unwrap();
    assert_eq!(get().await.record.unwrap().tenant(), "acme");
    // A file that is being rewritten.
    fs::write(&file, "").unwrap();
    sleep(Duration::from_millis(300)).await;
    get().await;
    fs::write(&file, "second\n").unwrap();
    let renewed = async {
        while server.sessions() < 2 {
            sleep(Duration::from_millis(50)).await;
            get().await;
        }
    };
    timeout(Duration::from_secs(30), renewed).await.unwrap();
    assert_eq!(server.authorizations(), ["Bearer first", "Bearer second"]);
}

#[test]
fn a_token_file_is_read_as_its_byte_order_mark_says() {
    let (file, text) = (tempfile::NamedTempFile::new().unwrap(), "\u{feff}token\r\n");
    let read = |bytes: Vec<u8>| {
        fs::write(&file, bytes).unwrap();
        read_secret(file.path()).ok()
    };
    for order in [u16::to_le_bytes, u16::to_be_bytes] {
        let bytes: Vec<_> = text.encode_utf16().flat_map(order).collect();
        assert_eq!((read(bytes[2..].to_vec()), read(bytes)), (None, Some("token".to_owned())));
    }
    assert_eq!((read(b"t\xf6ken".to_vec()), read(text.into())), (None, Some("token".to_owned())));
}

#[tokio::test]
async fn a_rejected_token_is_retried_only_if_its_file_has_changed() {
    let server = serve(|call, _| match call {
        Call::Resolve(_) => Reply::Owner(v1::OwnerAnswer::default()),
        Call::List(_) => Reply::Pages(vec![v1::ListAnswer::default()], false),
        Call::Watch(_) => Reply::Changes(vec![v1::WatchAnswer::default()]),
        call => usual(call),
    })
    .await;
    server.accept_only("new");
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut codes = Vec::new();
    for kind in ["session", "unary", "list", "watch"] {
        fs::write(&file, "old").unwrap();
        let client = Client::builder().endpoint(server.endpoint()).token_file(file.path()).connect_lazy().unwrap();
        let call = async || match kind {
            "session" => client.get(v1::GetRequest::default()).await.err(),
            "unary" => client.resolve(v1::ResolveRequest::default()).await.err(),
            "list" => client.list(v1::ListRequest::default()).next_page().await.err(),
            _ => client.watch(v1::WatchRequest::default()).changed().await.err(),
        };
        let code = async || timeout(Duration::from_secs(30), call()).await.unwrap().map(|error| error.code().unwrap());
        let unchanged = code().await;
        fs::write(&file, "new").unwrap();
        codes.push((unchanged, code().await));
    }
    assert_eq!(codes, [(Some(Code::Unauthenticated), None); 4]);
}

#[tokio::test]
async fn a_bad_variable_is_named() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().display().to_string();
    for (name, value, hint) in [
        ("SEMEL_TOKEN", format!("@{path}"), "is empty"),
        ("SEMEL_TOKEN", format!("@{path}.missing"), "token: could not read"),
        ("SEMEL_CA", format!("{path}.missing"), "SEMEL_CA: could not read"),
        ("SEMEL_FOLLOW_RESTORES", "maybe".to_owned(), "true or false"),
        ("SEMEL_CERT", path.clone(), "together with SEMEL_KEY"),
    ] {
        let error = connect(&[(name, &value)]).unwrap_err().to_string();
        assert!(error.contains(hint), "{error}");
    }
}
