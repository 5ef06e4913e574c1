//! Builds the dashboard with npm and lists its compressed files in `$OUT_DIR/dashboard.rs` for the module `dashboard`.
//!
//! With `GODWIT_DASHBOARD=prebuilt` it never runs npm, and lists `dashboard/dist` as it is. If there is no dashboard to
//! embed, the list is empty and the build goes on with a warning.
//!
//! Invariant: writes only into `$OUT_DIR`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// The inputs of `npm run build`, in `dashboard/`.
const SOURCES: [&str; 8] =
    [".npmrc", "index.html", "package-lock.json", "package.json", "public", "src", "tsconfig.json", "vite.config.ts"];

/// The lines of npm's output that a warning repeats.
const OUTPUT_LINES: usize = 12;

fn main() -> io::Result<()> {
    let variable = |name| env::var_os(name).map(PathBuf::from).ok_or(io::Error::other("run this with cargo"));
    let (source, out) = (variable("CARGO_MANIFEST_DIR")?.join("../dashboard"), variable("OUT_DIR")?);
    let dist = out.join("dist");
    remove(&dist)?;
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=GODWIT_DASHBOARD");
    match env::var("GODWIT_DASHBOARD").unwrap_or_default().as_str() {
        "" => build(&source, &out.join("npm"), &dist)?,
        "prebuilt" => take_prebuilt(&source, &dist)?,
        other => println!("cargo::error=GODWIT_DASHBOARD is `{other}`: set it to `prebuilt`, or unset it"),
    }
    let mut rows = Vec::new();
    if dist.exists() {
        list(&dist, "", &mut rows)?;
    }
    rows.sort();
    fs::write(out.join("dashboard.rs"), format!("&[{}]", rows.join(",\n")))
}

fn take_prebuilt(source: &Path, dist: &Path) -> io::Result<()> {
    if source.join("dist/index.html.gz").exists() {
        println!("cargo::rerun-if-changed=../dashboard/dist");
        return copy(&source.join("dist"), dist);
    }
    // Cargo would rerun this script at every build for a path that does not exist.
    println!("cargo::rerun-if-changed=../dashboard");
    println!(
        "cargo::warning=building without the dashboard: run `npm ci && npm run build` in node/interface/dashboard first"
    );
    Ok(())
}

/// Builds a copy of the sources in `work`, which is removed afterwards.
fn build(source: &Path, work: &Path, dist: &Path) -> io::Result<()> {
    remove(work)?;
    fs::create_dir_all(work)?;
    for name in SOURCES {
        println!("cargo::rerun-if-changed=../dashboard/{name}");
        copy(&source.join(name), &work.join(name))?;
    }
    let install = ["ci", "--omit=dev", "--prefer-offline"];
    match npm(work, &install).and_then(|()| npm(work, &["run", "build"])) {
        Ok(()) => fs::rename(work.join("dist"), dist)?,
        Err(error) => {
            error.to_string().lines().for_each(|line| println!("cargo::warning={line}"));
            println!(
                "cargo::warning=building without the dashboard, which needs Node.js 26 or newer with npm; in a \
                 checkout, `touch node/interface/api/build.rs` tries again"
            );
        }
    }
    remove(work)
}

fn npm(directory: &Path, arguments: &[&str]) -> io::Result<()> {
    let output = Command::new("npm").args(arguments).current_dir(directory).output();
    let output = output.map_err(|error| io::Error::other(format!("cannot run npm: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let errors: Vec<_> = errors.lines().filter(|line| !line.is_empty()).take(OUTPUT_LINES).collect();
    Err(io::Error::other(format!("`npm {}` failed:\n{}", arguments.join(" "), errors.join("\n"))))
}

/// Adds a Rust expression `(URL path, bytes)` for each `.gz` file below `directory`.
fn list(directory: &Path, url: &str, rows: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let url = format!("{url}/{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            list(&entry.path(), &url, rows)?;
        } else if let Some(url) = url.strip_suffix(".gz") {
            let url = url.escape_default();
            rows.push(format!(r#"("{url}", include_bytes!(concat!(env!("OUT_DIR"), "/dist{url}.gz")))"#));
        }
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        copy(&entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}

#[allow(clippy::disallowed_methods)] // The tree is shallow.
fn remove(directory: &Path) -> io::Result<()> {
    if directory.exists() { fs::remove_dir_all(directory) } else { Ok(()) }
}
