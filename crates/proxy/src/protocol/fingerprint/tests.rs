//! The published vectors of scheme 2, and that scheme 1 comes out as release 0.1.0 computed it.

use std::collections::HashMap;

use bytes::Bytes;
use serde::Deserialize;

use super::*;
use crate::engine::parsers::Parsers;
use crate::protocol::stored::names::alias;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Vector {
    name: String,
    method: String,
    target: String,
    headers: HashMap<String, String>,
    body: String,
    body_bytes: Option<Vec<u8>>,
    fingerprint: String,
    fingerprint_headers: Vec<String>,
    digest: String,
}

#[tokio::test]
async fn the_published_vectors_hold() {
    let file: serde_json::Value = include_str!("../../../../../tests/vectors/fingerprint-v2.json").parse().unwrap();
    assert_eq!(alias(file["alias"]["operation"].as_str().unwrap()).hex(), file["alias"]["digest"]);
    for vector in Vec::<Vector>::deserialize(&file["requests"]).unwrap() {
        let mut head =
            http::Request::builder().method(&*vector.method).uri(vector.target).body(()).unwrap().into_parts().0;
        head.headers = (&vector.headers).try_into().unwrap();
        let fingerprint_headers = vector.fingerprint_headers.iter().map(|name| name.parse().unwrap()).collect();
        let route = Route { fingerprint_headers, ..Route::default() };
        let rules = Rules { key_only: vector.fingerprint == "none", ..Rules::default() };
        let credentials = Credentials::of(&head, &route.key_headers, &rules);
        let (headers, body) = (head.headers.clone(), Bytes::from(vector.body_bytes.unwrap_or(vector.body.into())));
        let digest = move |content: Content<'_>| {
            let (rules, without) = (Rules::default(), Ignore::default());
            let of =
                |twice| BodyDigests::of(&headers, content, &rules, &without, &without, Hashing { tokens: &[], twice });
            let once = of(false)?;
            assert!(once.scheme1.is_none_or(|it| *it.digest() == once.current), "the body is hashed once");
            of(true)
        };
        let digests = Parsers::new().run(&head.headers, &body, 1000, digest).await.unwrap();
        let whole = Fingerprints::of(&head, &route, &rules, None, &credentials, &digests);
        let found = if rules.key_only { Fingerprints::key_only(&credentials) } else { whole };
        assert_eq!(found.current.hex(), vector.digest, "{}", vector.name);
        let form = scheme1::body_form(&head.headers, &route.fingerprint_without, &body);
        let scheme1 = scheme1::with_body(&route, &head.method, &head.uri, &head.headers, &form);
        assert_eq!(whole.scheme1, Some(scheme1), "{}", vector.name);
    }
}
