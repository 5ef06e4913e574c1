"""Runs rustc against the libraries in a built checkout of the release, without Cargo, so that nothing is rebuilt."""

import json
import os
import subprocess
from pathlib import Path

RELEASE = Path(os.environ["RELEASE"])
WORK = Path(os.environ["WORK"])
DEBUG = RELEASE / "target/debug"
TESTS = Path(__file__).resolve().parent.parent

# The library crates and their directories.
CRATES = {"godwit_ledger": "ledger", "godwit_tests": "tests"}


def libraries():
    """Maps Cargo's fingerprint of each compiled library to its file."""
    found = {}
    for stamp in DEBUG.glob(".fingerprint/*/lib-*"):
        stem = f"deps/lib{stamp.name[4:]}-{stamp.parent.name.rsplit('-', 1)[1]}"
        for file in (DEBUG / f"{stem}.so", DEBUG / f"{stem}.rlib"):
            if not stamp.suffix and file.exists():
                found[int.from_bytes(bytes.fromhex(stamp.read_text()), "little")] = file
    return found


def flags(crate):
    """The dependencies and features with which Cargo compiled `crate`."""
    (stamp,) = DEBUG.glob(f".fingerprint/*/lib-{crate}.json")
    stamp, files = json.loads(stamp.read_text()), libraries()
    result = ["--edition=2024", "--cap-lints=allow", f"-Ldependency={DEBUG}/deps"]
    result += [f"--extern={name}={files[key]}" for _, name, _, key in stamp["deps"] if key in files]
    return result + [f'--cfg=feature="{name}"' for name in json.loads(stamp["features"])]


def compiler(crate, *command, **variables):
    """Runs rustc with the variables that Cargo sets for `crate`."""
    variables.update(CARGO_PKG_VERSION="0.4.0", CARGO_MANIFEST_DIR=str(RELEASE / CRATES[crate]))
    for out in DEBUG.glob(f"build/{crate.replace('_', '-')}-{'?' * 16}/out"):
        variables["OUT_DIR"] = str(out)
    subprocess.run([*map(str, command), *flags(crate)], check=True, env={**os.environ, **variables})


def externs(*crates):
    """Options that link the release's build of these libraries."""
    return [f"--extern={name}={max(DEBUG.glob(f'deps/lib{name}-*.rlib'), key=lambda file: file.stat().st_mtime)}" for name in crates]


def native_directories():
    """Options that find the C libraries which build scripts have made."""
    lines = (line for output in DEBUG.glob("build/*/output") for line in output.read_text().splitlines())
    return [f"-L{line.split('=', 1)[1]}" for line in lines if line.startswith(("cargo:rustc-link-search=", "cargo::rustc-link-search="))]


if __name__ == "__main__":
    more = externs("godwit", "godwit_tests", "godwit_checkpoint", "godwit_access", "godwit_client", "godwit_forecast", "godwit_layer", "godwit_oci")
    compiler("godwit_tests", "rustc", TESTS / "generator/main.rs", "-o", WORK / "generator", *more, *externs("prometheus_client", "tokio_util"), *native_directories())
