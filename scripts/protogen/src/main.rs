//! Generates the Rust code of the schema in `proto/`. After a change there, run `cargo run -p semel-protogen`.
//!
//! The output is committed, so that nobody who builds Semel or its client has to compile a protobuf compiler first.

mod json;

use std::{error::Error, fs, path::Path};

use protox::prost_reflect::DescriptorPool;
use tonic_prost_build::Config;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

type Generator = fn(&Path) -> Result<(), Box<dyn Error>>;

/// Each folder of generated files, and the function that fills it.
const OUTPUTS: [(&str, Generator); 3] =
    [("crates/proto/generated", messages), ("crates/api/generated", server), ("crates/raft/generated", peers)];

fn main() -> Result<(), Box<dyn Error>> {
    OUTPUTS.iter().try_for_each(|(folder, generate)| generate(&Path::new(ROOT).join(folder)))
}

/// The messages, the gRPC client and the encoded schema.
fn messages(out: &Path) -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(["semel/v1/records.proto"], [Path::new(ROOT).join("proto")])?;
    fs::write(out.join("semel.bin"), prost::Message::encode_to_vec(&descriptors))?;

    let mut config = Config::new();
    json::derive_json(&DescriptorPool::from_file_descriptor_set(descriptors.clone())?, &mut config);
    // The server checks a message against the schema before it decodes it.
    config.enable_type_names();
    tonic_prost_build::configure()
        .out_dir(out)
        .build_server(false)
        .codec_path("crate::AnswerCodec")
        .bytes(".")
        // These are often absent, and would make every message of their kind much larger.
        .boxed(".semel.v1.CompleteRequest.claim")
        .boxed(".semel.v1.ClaimRequest.step_of")
        .boxed(".semel.v1.ClaimRequest.item_of")
        .boxed(".semel.v1.ClaimAnswer.step")
        .boxed(".semel.v1.ClaimRequest.after")
        .boxed(".semel.v1.CompleteRequest.after")
        .boxed(".semel.v1.SuspendRequest.after")
        .boxed(".semel.v1.ClaimAnswer.waiting")
        .boxed(".semel.v1.OwnerAnswer.waiting")
        // Ordered maps, so that the same answer is always the same bytes.
        .btree_map(".")
        .compile_fds_with_config(descriptors, config)?;
    Ok(())
}

/// The gRPC server, with a codec that reports a malformed request as the caller's error.
fn server(out: &Path) -> Result<(), Box<dyn Error>> {
    tonic_prost_build::configure()
        .out_dir(out)
        .build_client(false)
        .codec_path("crate::rpc::codec::RequestCodec")
        .extern_path(".semel.v1", "::semel_proto::v1")
        .extern_path(".semel.v1.SessionRequest", "::semel_proto::frames::Commands")
        .extern_path(".semel.v1.SessionAnswer", "::semel_proto::frames::Answers")
        .compile_fds(protox::compile(["semel/v1/records.proto"], [Path::new(ROOT).join("proto")])?)?;
    Ok(())
}

/// The protocol between nodes, which is not part of the public schema.
fn peers(out: &Path) -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(["semel/v1/peer.proto"], [Path::new(ROOT).join("proto")])?;
    tonic_prost_build::configure().out_dir(out).bytes(".").compile_fds(descriptors)?;
    Ok(())
}

#[test]
fn the_committed_code_follows_the_schema() -> Result<(), Box<dyn Error>> {
    for (folder, generate) in OUTPUTS {
        let fresh = tempfile::tempdir()?;
        generate(fresh.path())?;
        for file in fs::read_dir(&fresh)? {
            let file = file?;
            let committed = Path::new(ROOT).join(folder).join(file.file_name());
            let is_current = fs::read(&committed)? == fs::read(file.path())?;
            assert!(is_current, "{} is out of date: run `cargo run -p semel-protogen`", committed.display());
        }
    }
    Ok(())
}
