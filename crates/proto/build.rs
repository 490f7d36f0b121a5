//! Generates the messages and the gRPC client. Needs no `protoc`.

use std::{env, error::Error, fs, path::PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(["semel/v1/records.proto"], ["proto"])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("semel.bin"), prost::Message::encode_to_vec(&descriptors))?;

    let mut config = tonic_prost_build::Config::new();
    // The server checks a message against the schema before it decodes it.
    config.enable_type_names();
    tonic_prost_build::configure()
        .build_server(false)
        .codec_path("crate::AnswerCodec")
        .bytes(".")
        // These are often absent, and would make every message of their kind much larger.
        .boxed(".semel.v1.CompleteRequest.claim")
        .boxed(".semel.v1.ClaimRequest.step_of")
        .boxed(".semel.v1.ClaimAnswer.step")
        .boxed(".semel.v1.ClaimRequest.after")
        .boxed(".semel.v1.CompleteRequest.after")
        .boxed(".semel.v1.ClaimAnswer.waiting")
        .boxed(".semel.v1.OwnerAnswer.waiting")
        // Ordered maps, so that the same answer is always the same bytes.
        .btree_map(".")
        .compile_fds_with_config(descriptors, config)?;
    Ok(())
}
