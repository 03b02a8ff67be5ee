//! The command line is a client: it must build without RocksDB and the code of a node.

use std::collections::BTreeSet;

use toml::Table;

const FORBIDDEN: [&str; 3] = ["librocksdb-sys", "latitude-node", "latitude-consensus"];

/// The direct and indirect dependencies of a package. `Cargo.lock` includes those of our tests.
fn dependencies(root: &str) -> BTreeSet<String> {
    let lock: Table = include_str!("../../../Cargo.lock").parse().expect("Cargo.lock is TOML");
    let packages = lock["package"].as_array().expect("it lists packages");
    let (mut found, mut unvisited) = (BTreeSet::new(), vec![root]);
    while let Some(name) = unvisited.pop() {
        let versions = packages.iter().filter(|package| package["name"].as_str() == Some(name));
        let entries = versions.filter_map(|package| package.get("dependencies")?.as_array());
        // An entry is `NAME` or `NAME VERSION`.
        let names = entries.flatten().filter_map(|entry| entry.as_str()?.split(' ').next());
        unvisited.extend(names.filter(|name| found.insert(name.to_string())));
    }
    found
}

#[test]
fn only_the_server_depends_on_rocksdb_and_the_node() {
    let (cli, server) = (dependencies("latitude-cli"), dependencies("latitude-server"));
    assert!(cli.contains("latitude-client"), "{cli:?}");
    for name in FORBIDDEN {
        assert!(server.contains(name), "{name} was renamed or removed: update this test");
        assert!(!cli.contains(name), "see why with `cargo tree -p latitude-cli -i {name}`");
    }
}
