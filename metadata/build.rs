//! Generates the gRPC services. Their messages are types of this crate (`src/rpc.rs`,
//! `src/rpc/admin.rs`), in the encoding of `src/codec.rs`.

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
        .method(method("Init", "rpc::admin::InitOptions", "rpc::admin::InitResult").build())
        .method(method("Status", "rpc::admin::Target", "rpc::admin::StatusResult").build())
        .method(method("Change", "rpc::admin::Change", "rpc::admin::ChangeResult").build())
        .method(
            method("Workers", "rpc::workers::WorkersRequest", "rpc::workers::WorkersReply").build(),
        )
        .method(
            method("Backup", "rpc::admin::Nothing", "rpc::admin::BackupPart")
                .server_streaming()
                .build(),
        )
        .method(
            method("Restore", "rpc::admin::Chunk", "rpc::admin::RestoreResult")
                .client_streaming()
                .build(),
        )
        .build();
    let orders = Service::builder()
        .package("torus")
        .name("Orders")
        .method(method("Run", "rpc::admin::Chunk", "rpc::admin::Chunk").build())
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
