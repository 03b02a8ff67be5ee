//! `cargo xtask docs`, which renders the manual with mdBook.

mod book;
mod links;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::cargo::{self, Metadata, cargo, run};
use crate::packages::is_on_path;
use crate::{conda, setup};

const MDBOOK_VERSION: &str = "0.5.2";

/// Renders the manual, and prints the path of its first page.
pub(crate) fn docs(args: &[String]) -> Result<()> {
    let manual = match args {
        [] => render(false).and_then(|manual| links::check(&manual).map(|()| manual))?,
        [flag] if flag == "--api" => render_with_api()?,
        _ => bail!("takes only --api, got `{}`", args.join(" ")),
    };
    println!("Open {} in a browser.", manual.join("index.html").display());
    Ok(())
}

/// Renders the manual, with the rustdoc of the SDK in `api`. Returns its directory.
pub(crate) fn render_with_api() -> Result<PathBuf> {
    let manual = render(true)?;
    let rustdoc = manual.with_file_name("doc");
    // An earlier `cargo doc` may have left other crates there.
    remove(&rustdoc)?;
    run(&mut cargo(&["doc", "--locked", "--no-deps", "--package", "latitude-client"]))?;
    let api = manual.join("api");
    fs::rename(&rustdoc, &api).with_context(|| format!("cannot move {}", rustdoc.display()))?;
    for page in links::pages(&api)? {
        fs::write(&page, without_blanket_impls(fs::read_to_string(&page)?))?;
    }
    // The pages of help and settings link to it.
    let start = r#"<meta http-equiv="refresh" content="0;url=latitude_client/index.html">"#;
    fs::write(api.join("index.html"), start)?;
    links::check(&manual)?;
    Ok(manual)
}

/// Removes the traits that other crates implement for every type. Their docs refer to pages that the manual lacks.
fn without_blanket_impls(mut html: String) -> String {
    for (start, ends) in [
        (r##"<h3><a href="#blanket-implementations">"##, ["</section>", "<h3>"]),
        (r#"<h2 id="blanket-implementations""#, ["<script", "</section></div></main>"]),
    ] {
        let Some(from) = html.find(start) else { continue };
        let rest = from + start.len();
        if let Some(length) = ends.iter().filter_map(|end| html[rest..].find(end)).min() {
            html.replace_range(from..rest + length, "");
        }
    }
    html
}

fn render(links_to_api: bool) -> Result<PathBuf> {
    let target = Metadata::load()?.target_dir()?;
    let (source, manual) = (target.join("manual-source"), target.join("manual"));
    remove(&source)?;
    for (name, content) in book::files(&cargo::root(), links_to_api)? {
        let path = source.join(name);
        fs::create_dir_all(path.parent().unwrap_or(&source))?;
        fs::write(&path, content).with_context(|| format!("cannot write {}", path.display()))?;
    }
    run(Command::new(mdbook()?).arg("build").arg(&source).arg("--dest-dir").arg(&manual))?;
    Ok(manual)
}

/// The program on the path, or else the one from conda-forge, which the first call downloads.
fn mdbook() -> Result<PathBuf> {
    if is_on_path("mdbook") {
        return Ok("mdbook".into());
    }
    let prefix = setup::cache_dir()?.join(format!("mdbook-{MDBOOK_VERSION}"));
    let program = prefix.join("bin/mdbook");
    if !program.exists() {
        remove(&prefix)?;
        conda::create("mdBook", &prefix, &[&format!("mdbook={MDBOOK_VERSION}")]).with_context(
            || format!("mdBook is missing (`cargo install --locked mdbook@{MDBOOK_VERSION}`)"),
        )?;
    }
    Ok(program)
}

fn remove(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    Ok(())
}
