//! Measures the TLS record layer against that of `rustls`: `cargo bench -p torus-dial --features bench`.
#![expect(clippy::print_stdout, reason = "its result")]

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::io::Result<()> {
    for kibibytes in [4, 64, 512] {
        let [ours, rustls] = torus_dial::bench::compare(kibibytes << 10).await?;
        let ratio = rustls.div_duration_f64(ours);
        println!(
            "messages of {kibibytes} KiB: {ours:.0?} against {rustls:.0?}, {ratio:.2} times as fast"
        );
    }
    Ok(())
}
