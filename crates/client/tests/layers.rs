//! Checks the paths by which the layers of the SDK name each other. Method calls are not checked.

use std::fs;
use std::path::Path;

/// From the bottom up.
const LAYERS: [&str; 4] = ["model", "net", "api", "recipes"];

#[test]
fn no_layer_imports_a_higher_one() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for (rank, layer) in LAYERS.iter().enumerate() {
        check(&source.join(layer), &LAYERS[..=rank]);
    }
}

fn check(path: &Path, allowed: &[&str]) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            check(&entry.unwrap().path(), allowed);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        // A re-export of lib.rs or a chain of `super` could lead to any layer, so both are rejected.
        let is_allowed = |used: &str| allowed.iter().any(|layer| used.starts_with(*layer));
        let text = fs::read_to_string(path).unwrap();
        for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            assert!(
                line.split("crate::").skip(1).all(is_allowed) && !line.contains("super::super"),
                "{} may use only `crate::` paths into {allowed:?}: {line}",
                path.display()
            );
        }
    }
}
