//! Compiles RocksDB in a few large parts.
//!
//! Most of the time that its 340 files take goes into headers that they share. RocksDB supports
//! being compiled as one file (its own CI does it), so each part includes some forty of them.
//!
//! `.cargo/config.toml` sets `ROCKSDB_LIB_DIR` to [`OURS`]. `librocksdb-sys` then makes only the
//! bindings, expects the library from elsewhere, and tells us where its sources are. Without that
//! setting, or with a folder in it, there is nothing to do here.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

const OURS: &str = "compiled-by-torus";

/// A part takes up to 2 GB of memory while it is compiled.
const PARTS: usize = 8;

fn main() -> io::Result<()> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if env::var("ROCKSDB_LIB_DIR").as_deref() != Ok(OURS) {
        return Ok(());
    }
    let sources = PathBuf::from(variable("DEP_ROCKSDB_CARGO_MANIFEST_DIR"));
    let out = PathBuf::from(variable("OUT_DIR"));
    println!("cargo:rustc-link-search=native={}", out.display());

    // Another clone of the project that shares the target folder finds the library made.
    let recipe = format!("{}\n{}", sources.display(), include_str!("build.rs"));
    let made_by = out.join("recipe");
    if fs::read_to_string(&made_by).is_ok_and(|made| made == recipe) {
        return Ok(());
    }
    compile(&sources, &out)?;
    add_standard_library(&out)?;
    fs::write(made_by, recipe)
}

fn compile(sources: &Path, out: &Path) -> io::Result<()> {
    let list = fs::read_to_string(sources.join("rocksdb_lib_sources.txt"))?;
    let mut files: Vec<String> = list
        .split_whitespace()
        // Made by RocksDB's own build; the crate has one ready.
        .filter(|file| *file != "util/build_version.cc")
        .map(|file| format!("rocksdb/{file}"))
        .collect();
    files.push("build_version.cc".to_owned());

    let mut build = cc::Build::new();
    for (number, files) in files.chunks(files.len().div_ceil(PARTS)).enumerate() {
        let part = out.join(format!("part-{number}.cc"));
        let includes: String = files.iter().map(|file| format!("#include \"{file}\"\n")).collect();
        fs::write(&part, includes)?;
        build.file(part);
    }
    for folder in ["", "rocksdb", "rocksdb/include"] {
        build.include(sources.join(folder));
    }
    // What RocksDB's own build finds out about a Linux machine.
    for present in [
        "OS_LINUX",
        "HAVE_ALIGNED_NEW",
        "HAVE_UINT128_EXTENSION",
        "ROCKSDB_PLATFORM_POSIX",
        "ROCKSDB_LIB_IO_POSIX",
        "ROCKSDB_SCHED_GETCPU_PRESENT",
        "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
        "ROCKSDB_FALLOCATE_PRESENT",
        "ROCKSDB_RANGESYNC_PRESENT",
        "NDEBUG",
    ] {
        build.define(present, None);
    }
    build.cpp(true).std("c++20").flag("-include").flag("cstdint").warnings(false);
    // librocksdb-sys tells the linker to take it.
    build.cargo_metadata(false).compile("rocksdb");
    Ok(())
}

/// Has the C++ library linked statically: that of the compiler may be newer than that of the hosts. The linker looks
/// in `out` first, and takes an archive if a folder has no shared library (ld(1), `-l`).
fn add_standard_library(out: &Path) -> io::Result<()> {
    const NAME: &str = "libstdc++.a";
    let mut compiler = cc::Build::new().cpp(true).get_compiler().to_command();
    let found = compiler.arg(format!("-print-file-name={NAME}")).output()?.stdout;
    let found = PathBuf::from(String::from_utf8_lossy(&found).trim());
    if found.is_absolute() {
        fs::copy(found, out.join(NAME))?;
    } else {
        println!(
            "cargo:warning=there is no {NAME}, so the programs need this compiler's libstdc++.so"
        );
    }
    Ok(())
}

/// A variable that cargo sets.
fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|error| panic!("{name}: {error}"))
}
