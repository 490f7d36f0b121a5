//! Generates the gRPC server, with a codec that reports a malformed request as the caller's error.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    tonic_prost_build::configure()
        .build_client(false)
        .codec_path("crate::rpc::codec::RequestCodec")
        .extern_path(".semel.v1", "::semel_proto::v1")
        .extern_path(".semel.v1.SessionRequest", "::semel_proto::frames::Commands")
        .extern_path(".semel.v1.SessionAnswer", "::semel_proto::frames::Answers")
        .compile_fds(protox::compile(["semel/v1/records.proto"], ["proto"])?)?;
    Ok(())
}
