//! Compiles the interface descriptions in `src/proto`. `protox` does the work of `protoc`, so that need not be installed.

use prost::Message as _;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=src/proto");
    let files = protox::compile(["rpc.proto", "lock.proto", "election.proto", "health.proto"], ["src/proto"])?;
    pbjson_build::Builder::new()
        .register_descriptors(&files.encode_to_vec())?
        .preserve_proto_field_names()
        .ignore_unknown_fields()
        .build(&["."])?;
    // The node has one table of routes for gRPC and JSON, and so no use for generated servers.
    tonic_prost_build::configure().build_server(false).bytes(".").compile_fds(files)?;
    Ok(())
}
