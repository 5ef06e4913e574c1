"""Builds the generator, and writes the bytes of private types into the directory given as the argument."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

from release import CRATES, RELEASE, TESTS, WORK, compiler, extern

# Each of these modules has a child `released`, whose function `written` is compiled into a copy of the released crate.
PRIVATE = {
    "godwit_ledger": {"replica/entry": "wal.bin"},
    "godwit_layer": {"wire": "layer.bin"},
    "godwit_net": {"gossip": "topics.txt"},
    "godwit_checkpoint": {
        "pages/wire": "pages.bin",
        "pages/notes": "guard.bin",
        "precopy/wire": "precopy.bin",
        "criu/holder/wire": "holder.bin",
    },
}


def write_private(crate, modules, out):
    source = shutil.copytree(RELEASE / CRATES[crate] / "src", WORK / crate, dirs_exist_ok=True)
    for file in source.rglob("*.rs"):
        file.write_text(re.sub(r"(?m)^mod ", "pub mod ", file.read_text()))
    main = ""
    for module, name in modules.items():
        samples = (TESTS.parent.parent / CRATES[crate] / "src" / module / "released.rs").read_text()
        with open(source / f"{module}.rs", "a") as file:
            file.write(f"pub mod released {{\n{samples.replace('fn written', 'pub fn written')}}}\n")
        main += f'std::fs::write("{out / name}", {module.replace("/", "::")}::released::written()).unwrap();'
    with open(source / "lib.rs", "a") as file:
        file.write(f"fn main() {{ {main} }}\n")
    compiler(crate, "rustc", source / "lib.rs", "-o", source / "write")
    subprocess.run(source / "write", check=True)


for crate, modules in PRIVATE.items():
    write_private(crate, modules, Path(sys.argv[1]))
compiler("godwit", "rustc", TESTS / "generator/main.rs", extern("godwit"), "-o", WORK / "generator")
