//! Compiles `/proto` without `protoc`, and keeps the descriptors for gRPC reflection.

use std::path::PathBuf;

use prost::Message;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    // A relative path, so that the target directory still works after the source tree has moved.
    println!("cargo:rerun-if-changed=../../proto");
    let files =
        ["latitude/v1/latitude.proto", "latitude/v1/admin.proto", "latitude/peer/v1/peer.proto"];
    let descriptors = protox::compile(files, [&root])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    // These messages are counted while they are decoded.
    tonic_prost_build::configure()
        .bytes(".")
        .extern_path(".latitude.v1.CommandFrame", "crate::Commands")
        .extern_path(".latitude.v1.BatchRequest", "crate::Commands")
        .extern_path(".latitude.v1.Commit", "crate::commit::Commit")
        .extern_path(".latitude.v1.Edit", "crate::names::Edit")
        .extern_path(".latitude.v1.GetPart", "crate::names::GetPart")
        .extern_path(".latitude.v1.GetMany", "crate::keys::GetMany")
        .extern_path(".latitude.v1.Join", "crate::keys::Join")
        .extern_path(".latitude.v1.Query", "crate::keys::Query")
        .extern_path(".latitude.v1.Transact", "crate::keys::Transact")
        // Most receipts have no stages, and each future of a request holds several receipts.
        .boxed(".latitude.v1.Receipt.stages")
        .boxed(".latitude.v1.Event.detail")
        .compile_fds(descriptors)?;
    Ok(())
}
