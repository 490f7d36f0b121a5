use proptest::prelude::*;

use super::*;

fn request(params: &Value) -> Vec<u8> {
    json!({ "id": 1, "method": "tools/call", "params": params }).to_string().into_bytes()
}

fn call(is_mcp: bool, params: &Value) -> Call {
    let mut call = Call { is_mcp, ..Call::default() };
    call.read_request(&request(params)).unwrap();
    call
}

#[test]
fn only_errors_that_mcp_defines_free_a_key() {
    use Reading::{Error, Rejected, Unfinished};
    for (error, expected) in [
        (json!({ "code": -32800 }), [Unfinished, Unfinished]),
        (json!({ "code": 0, "message": "Request cancelled" }), [Unfinished, Unfinished]),
        (json!({ "code": -32000, "message": "Connection closed" }), [Unfinished, Error]),
        (json!({ "code": -32020 }), [Rejected, Error]),
        (json!({ "code": -32021 }), [Rejected, Error]),
        (json!({ "code": -32042 }), [Rejected, Error]),
        (json!({ "code": -32602, "data": { "reason": "invalid_request_state" } }), [Rejected, Error]),
        (json!({ "code": -32602 }), [Error, Error]),
        (json!({ "code": -32603 }), [Error, Error]),
    ] {
        let response = json!({ "id": 1, "error": error }).to_string();
        let read = |is_mcp| call(is_mcp, &json!({})).read_response(false, response.as_bytes());
        assert_eq!([true, false].map(read), expected, "{error}");
    }
}

#[test]
fn the_key_of_a_round_never_changes() {
    let key = call(true, &json!({ "requestState": "s" })).round_key("k").unwrap();
    assert_eq!(key.as_str(), "k:round:a41b7f1e486369249000d8c399cb0913ba6b9697aa38803c541037bdd85457a3");
}

proptest! {
    #[test]
    fn every_round_has_a_key_and_the_first_request(key in "[!-~]{1,255}", state in ".*", name in ".*") {
        let params = json!({ "name": name, "requestState": state, "inputResponses": {} });
        prop_assert!(call(true, &params).round_key(&key).is_some());
        prop_assert_eq!(opening_request(&request(&params)), Some(request(&json!({ "name": name }))));
    }

    #[test]
    fn a_stream_that_is_cut_before_its_response_ends_is_unfinished(cut in any::<prop::sample::Index>(), text in ".*") {
        let [ping, response] = ["method", "result"].map(|member| json!({ "id": 1, member: text }));
        let stream = format!("data: {ping}\r\n\r\ndata: {response}").into_bytes();
        let read = |stream| call(true, &json!({})).read_response(true, stream);
        prop_assert_eq!([read(&stream), read(&stream[..cut.index(stream.len())])], [Reading::Plain, Reading::Unfinished]);
    }
}
