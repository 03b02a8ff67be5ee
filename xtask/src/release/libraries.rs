//! Limits the shared libraries of the released program, so that it runs on older systems.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cargo::{self, output, run};
use crate::target::Target;

/// The oldest supported glibc.
pub(super) const GLIBC: &str = "2.34";

/// The prefixes of the libraries that the program may load: glibc and the unwinder.
const ALLOWED: [&str; 4] = ["libc.so.", "libm.so.", "ld-linux-", "libgcc_s.so."];

/// Prepares files in `build_dir`, and returns the flags with which rustc links libstdc++ statically.
///
/// `librocksdb-sys` links with `-lstdc++`, on which `-static-libstdc++` has no effect. The linker takes the
/// library from the first directory that has it in either form, so the flags add one with only `libstdc++.a`.
pub(super) fn link_flags(target: Target, build_dir: &Path) -> Result<[String; 2]> {
    let printed = output(target.cxx().arg("-print-file-name=libstdc++.a"))?;
    // The compiler prints the bare name if it has no such file.
    let archive = Path::new(printed.trim());
    ensure!(
        archive.is_absolute(),
        "the C++ compiler has no libstdc++.a; install the static libstdc++"
    );
    let dir = build_dir.join("static-libstdcxx");
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    fs::copy(archive, dir.join("libstdc++.a"))
        .with_context(|| format!("cannot copy {}", archive.display()))?;

    let (source, object) =
        (cargo::root().join("xtask/src/release/arc4random.c"), dir.join("arc4random.o"));
    run(target.cxx().args(["-x", "c", "-c", "-O2", "-fPIC", "-o"]).arg(&object).arg(source))?;
    Ok([format!("-Lnative={}", dir.display()), format!("-Clink-arg={}", object.display())])
}

/// Fails if the program needs a library outside [`ALLOWED`], or a glibc newer than [`GLIBC`].
pub(super) fn check(program: &Path, target: Target) -> Result<()> {
    let headers =
        output(Command::new(target.tool("objdump")).arg("--private-headers").arg(program))?;
    let unsupported = unsupported(&headers);
    ensure!(
        unsupported.is_empty(),
        "{} needs {}, but a release may need only glibc {GLIBC} and libgcc_s; \
         build it with `cargo xtask release` on an older system, such as Debian 12",
        program.display(),
        unsupported.join(", ")
    );
    Ok(())
}

/// The libraries and glibc versions in objdump's output that a supported system may lack.
fn unsupported(headers: &str) -> Vec<&str> {
    let found = headers.lines().filter_map(|line| {
        let name = line.split_whitespace().next_back()?;
        let supported = if line.trim_start().starts_with("NEEDED") {
            ALLOWED.iter().any(|prefix| name.starts_with(prefix))
        } else {
            // A version without a number, such as `GLIBC_ABI_DT_RELR`, is a feature of a newer glibc.
            numbers(name.strip_prefix("GLIBC_")?).is_some_and(|found| Some(found) <= numbers(GLIBC))
        };
        (!supported).then_some(name)
    });
    found.collect()
}

fn numbers(version: &str) -> Option<Vec<u32>> {
    version.split('.').map(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_libraries_and_newer_glibc_versions_are_unsupported() {
        let headers = "
Dynamic Section:
  NEEDED               libstdc++.so.6
  NEEDED               libgcc_s.so.1
  NEEDED               libc.so.6
  NEEDED               ld-linux-x86-64.so.2

Version References:
  required from libc.so.6:
    0x09691a75 0x00 02 GLIBC_2.2.5
    0x0d696919 0x00 03 GLIBC_2.9
    0x069691b4 0x00 04 GLIBC_2.34
    0x069691b6 0x00 05 GLIBC_2.36
    0x00fd0e42 0x00 06 GLIBC_ABI_DT_RELR
";
        assert_eq!(unsupported(headers), ["libstdc++.so.6", "GLIBC_2.36", "GLIBC_ABI_DT_RELR"]);
    }
}
