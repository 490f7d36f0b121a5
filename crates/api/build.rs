//! Generates the gRPC server, with a codec that reports a malformed request as the caller's error.

/// How many methods each service had in release 0.2.0.
const RELEASED_METHODS: [usize; 3] = [17, 2, 3];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let current = protox::compile(["semel/v1/records.proto"], ["proto"])?;
    let mut released = current.clone();
    let services = &mut released.file.last_mut().ok_or("the schema is empty")?.service;
    services.truncate(RELEASED_METHODS.len());
    services.iter_mut().zip(RELEASED_METHODS).for_each(|(service, count)| service.method.truncate(count));
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    for (module, descriptors) in [("wire", current), ("v1", released)] {
        std::fs::create_dir_all(out.join(module))?;
        tonic_prost_build::configure()
            .out_dir(out.join(module))
            .build_client(false)
            .codec_path("crate::rpc::codec::RequestCodec")
            .extern_path(".semel.v1", format!("::semel_proto::{module}"))
            .extern_path(".semel.v1.SessionRequest", "::semel_proto::frames::Commands")
            .extern_path(".semel.v1.SessionAnswer", "::semel_proto::frames::Answers")
            .compile_fds(descriptors)?;
    }

    // A default body keeps implementations of the `Records` trait that predate this method compiling.
    let path = out.join("v1/semel.v1.rs");
    let mut code = std::fs::read_to_string(&path)?;
    let start = code.find("async fn suspend_in_flight(").ok_or("the generated trait has no suspend_in_flight")?;
    let end = start + code[start..].find(';').ok_or("the declaration of suspend_in_flight has no end")?;
    code.replace_range(end..=end, r#" { Err(tonic::Status::unimplemented("SuspendInFlight is not implemented")) }"#);
    std::fs::write(path, code)?;
    Ok(())
}
