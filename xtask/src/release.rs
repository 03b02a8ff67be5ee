//! `cargo xtask release`, which builds the program and packages it.
//!
//! ```text
//!   build ─▶ strip ─▶ check libraries ─▶ deploy/packages/*.sh       archive, .deb, wheel ─▶ SHA256SUMS
//!                                    └─▶ deploy/docker/context.sh   image/
//! ```

mod check;
mod libraries;
mod notices;
pub(crate) mod pgo;

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::cargo::{self, Metadata, cargo, output, run};
use crate::setup::{Build, cross_archive, setup};
use crate::target::Target;
use crate::{docs, packages};

const PACKAGE: &str = "latitude-server";
/// The cargo profile of the shipped program.
const PROFILE: &str = "production";

/// The pathspecs of all files but those in which checks record their results.
pub(crate) const SOURCES: &[&str] = &[".", ":!tests/verified.txt", ":!xtask/planted-seeds.txt"];

/// The programs that packaging needs, with their Debian packages.
const TOOLS: [(&str, &str); 4] =
    [("strip", "binutils"), ("objdump", "binutils"), ("dpkg-deb", "dpkg"), ("zip", "zip")];

#[derive(Default, PartialEq, Eq, Debug)]
struct Options {
    profile: Option<String>,
    /// The triple of the system that the packages are for, by default this machine.
    target: Option<String>,
    /// A program to package instead of building one.
    program: Option<PathBuf>,
    check: bool,
    /// The tests to run. An empty list selects all.
    only: Vec<String>,
}

impl Options {
    fn parse(args: &[String]) -> Result<Self> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(flag) = args.next() {
            let mut value = || args.next().with_context(|| format!("{flag} needs a value"));
            match flag.as_str() {
                "--check" => options.check = true,
                "--only" => options.only.extend(value()?.split(',').map(str::to_owned)),
                "--profile" => options.profile = Some(value()?.clone()),
                "--program" => options.program = Some(value()?.into()),
                "--target" => options.target = Some(value()?.clone()),
                _ => bail!("unknown argument `{flag}`; `cargo xtask help` lists the arguments"),
            }
        }
        ensure!(options.check || options.only.is_empty(), "--only selects tests; add --check");
        ensure!(
            options.program.is_none() || options.profile.is_none(),
            "--program skips the build, so it cannot be combined with --profile"
        );
        Ok(options)
    }
}

/// Writes the packages into `target/dist`, or `target/TRIPLE/dist` for another machine. With `--check` it then tests them.
pub(crate) fn release(args: &[String]) -> Result<()> {
    let options = Options::parse(args)?;
    let host = Target::Host.triple()?;
    let target = Target::parse(options.target.as_deref().unwrap_or(&host), &host)?;
    let scripts = if target == Target::Host { "tests/packages" } else { "tests/packages/arm" };
    // A misspelt test name fails here, before the long build.
    let tests = check::select(&cargo::root().join(scripts), &options.only)?;
    let commit = clean_commit(&cargo::root())?;
    packages::ensure_tools(&TOOLS)?;
    target.ensure_tools()?;
    let metadata = Metadata::load()?;
    let build_dir = target.dir(&metadata.target_dir()?);
    let program = match (options.program, options.profile.as_deref()) {
        (Some(program), _) => program,
        // The training runs the program, which a cross build cannot.
        (None, None) if target == Target::Host => pgo::build(&commit)?,
        (None, profile) => {
            let profile = profile.unwrap_or(PROFILE);
            run(&mut build_command(target, &build_dir, profile, &commit)?)?;
            build_dir.join(if profile == "dev" { "debug" } else { profile }).join("latitude")
        }
    };
    let dist = build_dir.join("dist");
    package(&program, target, metadata.version_of(PACKAGE)?, &dist)?;
    if options.check { check::run(&tests, &dist) } else { Ok(()) }
}

/// The names of the package tests for this machine.
pub(crate) fn test_names() -> Result<Vec<String>> {
    let tests = check::select(&cargo::root().join("tests/packages"), &[])?;
    Ok(tests.into_iter().map(|test| test.name).collect())
}

/// Returns the commit of a checkout that has no uncommitted changes, except in the files that checks write.
pub(crate) fn clean_commit(checkout: &Path) -> Result<String> {
    let git = |args: &[&str]| output(Command::new("git").current_dir(checkout).args(args));
    let changes =
        git(&[&["status", "--porcelain", "--untracked-files=normal", "--"], SOURCES].concat())?;
    ensure!(
        changes.is_empty(),
        "a release must match a commit; commit or remove these changes:\n{}",
        changes.trim_end()
    );
    Ok(git(&["rev-parse", "--short=12", "HEAD"])?.trim().to_owned())
}

/// Prepares the machine, and returns the command that builds the program.
fn build_command(target: Target, build_dir: &Path, profile: &str, commit: &str) -> Result<Command> {
    // `cargo rustc` passes the linker's flags to the last crate only.
    let mut build = cargo(&["rustc", "--locked", "--profile", profile, "-p", PACKAGE]);
    if target == Target::Host {
        setup(Build::Optimized)?;
    } else {
        let kind = if profile == "dev" { Build::Quick } else { Build::Optimized };
        // The environment overrides `.cargo/rocksdb.toml`.
        build.env("ROCKSDB_LIB_DIR", cross_archive(kind, target)?).env("ROCKSDB_STATIC", "1");
    }
    target.configure(&mut build)?;
    build.args(["--bin", "latitude", "--"]).args(libraries::link_flags(target, build_dir)?);
    // The flags in `.cargo/config.toml` are for simulations. `cargo install` builds without them too.
    build.env("CARGO_ENCODED_RUSTFLAGS", "");
    build.env("LATITUDE_COMMIT", commit);
    Ok(build)
}

/// Replaces `dist` with the packages of `program`.
fn package(program: &Path, target: Target, version: &str, dist: &Path) -> Result<()> {
    let triple = target.triple()?;
    let (arch, _) = triple.split_once('-').context("the target has no architecture")?;
    check_processor(program, arch)?;
    libraries::check(program, target)?;
    // The program may be in `dist`, and a failed step must not leave half a release there.
    let staging = dist.with_extension("partial");
    remove_dir(&staging)?;
    fs::create_dir_all(&staging).with_context(|| format!("cannot create {}", staging.display()))?;
    let stripped = staging.join("latitude");
    run(Command::new(target.tool("strip")).arg("-o").arg(&stripped).arg(program))?;
    fs::write(staging.join("THIRD-PARTY"), notices::render(&triple)?)
        .context("cannot write THIRD-PARTY")?;

    let manual = docs::render_with_api()?;
    let deploy = cargo::root().join("deploy");
    for name in ["archive", "deb", "wheel"] {
        println!("release: {name}");
        let mut script = Command::new(deploy.join(format!("packages/{name}.sh")));
        script.env("VERSION", version).env("GLIBC", libraries::GLIBC).env("ARCH", arch);
        run(script.env("MANUAL", &manual).arg(&stripped).arg(&staging))?;
    }
    let files = file_names(&staging)?;
    let sums = output(Command::new("sha256sum").current_dir(&staging).args(&files))?;
    fs::write(staging.join("SHA256SUMS"), sums).context("cannot write SHA256SUMS")?;
    println!("release: image");
    run(Command::new(deploy.join("docker/context.sh")).arg(&stripped).arg(staging.join("image")))?;

    remove_dir(dist)?;
    fs::rename(&staging, dist).with_context(|| format!("cannot create {}", dist.display()))?;
    bundle(dist)?;
    println!("release: wrote {}", dist.display());
    file_names(dist)?.iter().for_each(|name| println!("  {name}"));
    Ok(())
}

/// Fails unless the ELF header of the program names the processor with which the packages will be labelled.
fn check_processor(program: &Path, arch: &str) -> Result<()> {
    let mut header = [0; 20];
    File::open(program)
        .and_then(|mut file| file.read_exact(&mut header))
        .with_context(|| format!("cannot read {}", program.display()))?;
    let found = match header {
        [0x7f, b'E', b'L', b'F', .., 62, 0] => "x86_64",
        [0x7f, b'E', b'L', b'F', .., 183, 0] => "aarch64",
        _ => bail!("{} is not a Linux program for x86-64 or ARM", program.display()),
    };
    ensure!(
        found == arch,
        "{} is not a program for {arch}; use `--target {found}-unknown-linux-gnu`",
        program.display()
    );
    Ok(())
}

/// Packs `dist` into a tar file beside it, which keeps its modes and its empty directories.
fn bundle(dist: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    run(tar.arg("-cf").arg(dist.with_extension("tar")).arg("-C").arg(dist).arg("."))
}

/// The sorted names of a directory's entries.
pub(crate) fn file_names(dir: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

fn remove_dir(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        Options::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_artifact_of_the_workflow_keeps_modes_and_empty_directories() {
        use std::os::unix::fs::PermissionsExt;
        let workflow = include_str!("../../.github/workflows/release.yml");
        let artifact =
            workflow.lines().find_map(|line| line.trim().strip_prefix("path: ")).unwrap();
        let root = tempfile::tempdir().unwrap();
        let dist = root.path().join("target/dist");
        fs::create_dir_all(dist.join("empty")).unwrap();
        fs::write(dist.join("latitude"), "").unwrap();
        fs::set_permissions(dist.join("latitude"), fs::Permissions::from_mode(0o755)).unwrap();
        bundle(&dist).unwrap();
        let listed =
            output(Command::new("tar").arg("-tvf").arg(root.path().join(artifact))).unwrap();
        assert!(listed.contains("-rwxr-xr-x") && listed.contains("./empty/"), "{listed}");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs an ELF program")]
    fn a_program_for_another_processor_is_not_packaged() {
        let program = std::env::current_exe().unwrap();
        for arch in ["x86_64", "aarch64"] {
            assert_eq!(check_processor(&program, arch).is_ok(), arch == std::env::consts::ARCH);
        }
        assert!(check_processor(&cargo::root().join("LICENSE"), "x86_64").is_err());
    }

    #[test]
    fn only_takes_a_list_and_can_be_repeated() {
        let options = parse("--only deb,wheel --check --only git").unwrap();
        assert_eq!(options.only, ["deb", "wheel", "git"]);
    }

    #[test]
    fn arguments_that_would_have_no_effect_are_rejected() {
        for line in ["--only deb", "--program a --profile release", "--profile", "--chek"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn a_checkout_with_an_untracked_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let identity = "-c user.name=a -c user.email=a@example.com -c commit.gpgsign=false";
        for line in ["init --quiet", &format!("{identity} commit --quiet --allow-empty -m a")] {
            run(Command::new("git").current_dir(dir.path()).args(line.split(' '))).unwrap();
        }
        assert_eq!(clean_commit(dir.path()).unwrap().len(), 12);
        fs::write(dir.path().join("new.rs"), "").unwrap();
        assert!(clean_commit(dir.path()).unwrap_err().to_string().contains("new.rs"));
    }
}
