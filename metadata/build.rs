//! Generates the gRPC services. Their messages are types of this crate (`src/rpc.rs`,
//! `src/admin/rpc.rs`), in the encoding of `src/codec.rs`.

use tonic_build::manual::{Builder, Method, MethodBuilder, Service};

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let metadata = Service::builder()
        .package("torus")
        .name("Metadata")
        .method(method("Call", "rpc::CallRequest", "rpc::CallReply").build())
        .method(method("Watch", "rpc::WatchRequest", "rpc::WatchReply").server_streaming().build())
        .build();
    let admin = Service::builder()
        .package("torus")
        .name("Admin")
        .method(method("Init", "admin::InitOptions", "admin::rpc::InitResult").build())
        .method(method("Status", "admin::rpc::Target", "admin::rpc::StatusResult").build())
        .method(method("Change", "admin::rpc::Change", "admin::rpc::ChangeResult").build())
        .method(
            method("Backup", "admin::rpc::Nothing", "admin::rpc::BackupPart")
                .server_streaming()
                .build(),
        )
        .method(
            method("Restore", "admin::rpc::Chunk", "admin::rpc::RestoreResult")
                .client_streaming()
                .build(),
        )
        .build();
    let orders = Service::builder()
        .package("torus")
        .name("Orders")
        .method(method("Run", "admin::rpc::Chunk", "admin::rpc::Chunk").build())
        .build();
    Builder::new().compile(&[metadata, admin, orders]);
}

fn method(name: &str, input: &str, output: &str) -> MethodBuilder {
    Method::builder()
        .name(name.to_lowercase())
        .route_name(name)
        .input_type(format!("crate::{input}"))
        .output_type(format!("crate::{output}"))
        .codec_path("crate::codec::Codec")
}
