//! Compiles the files in `proto` with `protox`, so that no system `protoc` is needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // `compile_fds` reads no files, so cargo must be told what to watch.
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(["csi.proto", "registration.proto"], ["proto"])?;
    let builder = tonic_prost_build::configure().build_client(false).btree_map(".");
    Ok(builder.compile_fds(descriptors)?)
}
