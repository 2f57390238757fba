//! Checks the dependencies between the crates, and between the modules of the node crate, against
//! ARCHITECTURE.md, and checks that the modules of experiments form layers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::documentation::files;

/// The allowed dependencies, as (crate, crates that it may depend on).
const CRATE_DEPENDENCIES: &[(&str, &[&str])] = &[
    (
        "chinwag",
        &[
            "adapters", "server", "gateway", "lab", "observer", "history", "load", "node", "client",
            "protocol", "fuzz-net", "text",
        ],
    ),
    (
        "lab",
        &[
            "observer",
            "sim",
            "gateway",
            "history",
            "node",
            "client",
            "protocol",
            "consensus",
            "fuzz-net",
            "text",
        ],
    ),
    ("observer", &["sim", "history", "node", "client", "protocol", "fuzz-net", "safety", "text"]),
    // Only the tests of `sim` use `gateway`.
    ("sim", &["gateway", "node", "client", "protocol", "fuzz-net", "safety"]),
    ("server", &["node", "gateway", "client", "protocol", "text"]),
    ("adapters", &["observer", "history", "client", "fuzz-net", "text"]),
    ("gateway", &["client", "protocol", "text"]),
    ("history", &["load", "text"]),
    ("load", &[]),
    ("node", &["membership", "topology", "storage", "merkle", "consensus", "protocol", "safety"]),
    ("topology", &["membership", "consensus", "merkle", "safety"]),
    ("consensus", &["safety"]),
    ("storage", &["merkle", "safety"]),
    ("membership", &[]),
    ("merkle", &[]),
    ("fuzz-net", &[]),
    ("client", &["membership", "protocol", "text"]),
    ("protocol", &["consensus", "membership", "topology", "text"]),
    ("safety", &[]),
    ("text", &[]),
];

/// The crate that every crate may use as a dev-dependency, so that its tests can act as clients.
const ALLOWED_DEV_DEPENDENCY: &str = "client";

/// Returns the chinwag crates that a manifest depends on.
fn dependencies_of(manifest: &Path) -> BTreeSet<String> {
    let text = std::fs::read_to_string(manifest).expect("every crate has a manifest");
    let manifest: toml::Table = text.parse().expect("cargo has read this manifest before");
    let in_section = |section: &str| {
        let names =
            manifest.get(section).and_then(toml::Value::as_table).into_iter().flat_map(toml::Table::keys);
        names.filter_map(|name| name.strip_prefix("chinwag-").map(str::to_owned)).collect::<Vec<_>>()
    };
    let dev_dependencies =
        in_section("dev-dependencies").into_iter().filter(|name| name != ALLOWED_DEV_DEPENDENCY);
    in_section("dependencies")
        .into_iter()
        .chain(in_section("build-dependencies"))
        .chain(dev_dependencies)
        .collect()
}

#[test]
fn crate_dependencies_match_the_architecture() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folders: BTreeSet<String> = std::fs::read_dir(root.join("crates"))
        .unwrap()
        .map(|entry| entry.unwrap())
        .filter(|entry| entry.path().is_dir())
        .map(|entry| entry.file_name().into_string().unwrap())
        .collect();
    let rules: BTreeMap<&str, BTreeSet<String>> = CRATE_DEPENDENCIES
        .iter()
        .map(|(name, allowed)| (*name, allowed.iter().map(|dependency| (*dependency).to_owned()).collect()))
        .collect();
    let declared: BTreeSet<String> =
        rules.keys().filter(|name| **name != "chinwag").map(|name| (*name).to_owned()).collect();
    assert_eq!(folders, declared, "every crate is in the drawing and nothing else is");
    for (name, allowed) in &rules {
        let manifest = match *name {
            "chinwag" => root.join("Cargo.toml"),
            folder => root.join("crates").join(folder).join("Cargo.toml"),
        };
        let forbidden: Vec<_> = dependencies_of(&manifest).difference(allowed).cloned().collect();
        assert!(forbidden.is_empty(), "{name} may not name {forbidden:?}");
    }
}

/// The crates of the study tools. All other crates belong to the store.
const STUDY_CRATES: [&str; 6] = ["adapters", "fuzz-net", "history", "lab", "observer", "sim"];

/// Returns the path and the code of each source file below `folder`, without the tests.
pub(crate) fn sources(folder: &str) -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let paths = files(&root.join(folder)).into_iter();
    let paths = paths.map(|path| path.strip_prefix(root).unwrap().to_str().unwrap().to_owned());
    let read = |path: String| {
        let text = std::fs::read_to_string(root.join(&path)).unwrap();
        (path, text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned())
    };
    paths.filter(|path| path.ends_with(".rs") && !path.contains("/tests")).map(read).collect()
}

#[test]
fn only_the_feature_study_reaches_the_study_tools() {
    for (name, allowed) in CRATE_DEPENDENCIES.iter().filter(|(name, _)| *name != "chinwag") {
        let uses_tools = allowed.iter().any(|used| STUDY_CRATES.contains(used));
        assert!(!uses_tools || STUDY_CRATES.contains(name), "{name} belongs to the store");
    }
    let manifest: toml::Table = include_str!("../../Cargo.toml").parse().unwrap();
    for name in STUDY_CRATES.map(|name| format!("chinwag-{name}")) {
        let dependency = manifest["dependencies"].get(&name);
        assert!(dependency.is_none_or(|it| it.get("optional").is_some()), "{name} must be optional");
    }
    let mut conditions = Vec::new();
    for (path, code) in sources("src") {
        let uses = |name: &&str| code.contains(&format!("chinwag_{}", name.replace('-', "_")));
        let used = STUDY_CRATES.into_iter().find(uses).filter(|_| !path.starts_with("src/cli/study"));
        assert_eq!(used, None, "{path} belongs to the store");
        conditions.extend(code.matches("feature = \"study\"").map(|_| path.clone()));
    }
    assert_eq!(conditions, ["src/cli.rs"]);
}

#[test]
fn only_the_table_of_capabilities_and_the_encoding_of_configurations_name_a_cluster_version() {
    let sources = ["src", "crates"].into_iter().flat_map(sources);
    let naming = BTreeSet::from_iter(sources.filter(|(_, code)| code.contains("V0_")).map(|(path, _)| path));
    assert_eq!(Vec::from_iter(naming), ["crates/topology/src/format_1.rs", "crates/topology/src/version.rs"]);
}

#[test]
fn only_the_code_that_reads_and_writes_messages_knows_the_previous_release() {
    let users = sources("crates/node/src").into_iter().filter(|(_, code)| code.contains("previous_release"));
    let users = BTreeSet::from_iter(users.map(|(path, _)| path.replace("crates/node/src/", "")));
    let edges = [
        "coordinator/put.rs",
        "lib.rs",
        "reply.rs",
        "service/peer.rs",
        "transport/data.rs",
        "transport/serve.rs",
    ];
    assert_eq!(Vec::from_iter(users.iter().filter(|path| *path != "previous_release.rs")), edges);
}

/// The allowed dependencies within the node crate, as (folder, folders that it may use). Every folder may use
/// the top-level files, which may not use any folder. Only the crate root, the module that assembles a
/// node, and the conversions for the previous release may use everything.
const NODE_MODULE_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("transport", &[]),
    ("replica", &["cluster"]),
    ("runtime", &[]),
    ("cluster", &["transport"]),
    ("coordinator", &["cluster", "replica"]),
    ("repair", &["cluster", "replica"]),
    ("registers", &["cluster", "replica", "coordinator"]),
    ("service", &["cluster", "replica", "coordinator", "registers", "repair", "transport"]),
];

#[test]
fn node_module_dependencies_match_the_architecture() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/node/src");
    let folders: BTreeSet<&str> = NODE_MODULE_DEPENDENCIES.iter().map(|(folder, _)| *folder).collect();
    let mut used = BTreeSet::new();
    for path in files(&root).iter().filter(|path| path.extension().is_some_and(|it| it == "rs")) {
        let part = path.strip_prefix(&root).unwrap().iter().next().unwrap().to_str().unwrap();
        let part = part.trim_end_matches(".rs");
        if ["node", "lib", "previous_release"].contains(&part) {
            continue;
        }
        let allowed = NODE_MODULE_DEPENDENCIES
            .iter()
            .find(|(folder, _)| *folder == part)
            .map_or(&[][..], |(_, allowed)| *allowed);
        let text = std::fs::read_to_string(path).unwrap();
        for name in text.split("crate::").skip(1) {
            let name = name.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
            assert!(!["node", "peer_protocol"].contains(&name), "{} may not name {name}", path.display());
            if name != part && folders.contains(name) {
                assert!(allowed.contains(&name), "{} may not name {name}", path.display());
                used.insert((part.to_owned(), name.to_owned()));
            }
        }
    }
    let declared = NODE_MODULE_DEPENDENCIES.iter().flat_map(|(folder, allowed)| {
        allowed.iter().map(|dependency| ((*folder).to_owned(), (*dependency).to_owned()))
    });
    assert_eq!(used, declared.collect(), "nothing is drawn that is not so");
}

/// Returns the modules that each module of the gateway uses, as paths such as `http::call`. A module includes
/// the files in its folder, except tests.
fn gateway_imports() -> BTreeMap<String, BTreeSet<String>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/gateway/src");
    let mut imports = BTreeMap::<_, BTreeSet<_>>::new();
    for path in files(&root).iter().filter(|path| path.extension().is_some_and(|it| it == "rs")) {
        let stem = path.strip_prefix(&root).unwrap().with_extension("");
        let parts: Vec<&str> = stem.iter().map(|part| part.to_str().unwrap()).collect();
        if parts.contains(&"tests") {
            continue;
        }
        let module = parts[..parts.len().min(2)].join("::");
        let mut text = std::fs::read_to_string(path).unwrap();
        if parts.len() > 1 {
            text = text.replace(&"super::".repeat(parts.len() - 1), &format!("crate::{}::", parts[0]));
        }
        for rest in text.split("use crate::").skip(1) {
            let tree: String = rest.split(';').next().unwrap().split_whitespace().collect();
            let (prefix, names) = tree.trim_end_matches([',', '}']).split_once('{').unwrap_or(("", &tree));
            let paths = names.split(',').map(|name| format!("{prefix}{name}"));
            let used = paths.map(|path| Vec::from_iter(path.split("::").take(2)).join("::"));
            imports.entry(module.clone()).or_default().extend(used.filter(|used| *used != module));
        }
    }
    imports
}

#[test]
fn gateway_protocols_are_independent_and_have_no_import_cycles() {
    let mut imports = gateway_imports();
    assert!(imports["http::routes"].contains("http::openapi"), "{imports:?}");
    for (module, used) in imports.iter().filter(|(module, _)| *module != "server") {
        let folder = module.split("::").next().unwrap();
        let allowed: &[&str] = match folder {
            "http" => &["http", "shared", "documents"],
            "resp" => &["resp", "shared"],
            _ => &[folder],
        };
        for used in used {
            assert!(allowed.contains(&used.split("::").next().unwrap()), "{module} may not use {used}");
        }
    }
    // Only cycles remain after the modules that use no remaining module are removed one by one.
    while !imports.is_empty() {
        let lowest = imports.iter().find(|(_, used)| !used.iter().any(|it| imports.contains_key(it)));
        let lowest =
            lowest.unwrap_or_else(|| panic!("these imports contain a cycle: {imports:#?}")).0.clone();
        imports.remove(&lowest);
    }
}

/// The modules of `observer::experiment`, from the lowest layer to the highest. A module may use only the modules
/// of lower layers.
const EXPERIMENT_LAYERS: &[&[&str]] = &[
    &["error", "live_stats", "placement", "regions", "time"],
    &["divergence", "events", "tracing"],
    &["recorder", "traffic"],
    &["store_client"],
    &["convergence", "results", "routing", "typed"],
    &["agreement", "cluster", "losses"],
    &["divergence_cause", "registers", "session", "system", "watches"],
    &["session_pool"],
    &["driver"],
    &["final_reads", "probes"],
    &["in_process", "runner"],
    &["launch"],
    &["shrink", "swarm"],
];

#[test]
fn experiment_modules_use_only_lower_layers() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/observer/src/experiment");
    let layer_of = |module: &str| EXPERIMENT_LAYERS.iter().position(|layer| layer.contains(&module));
    for path in files(&root).iter().filter(|path| path.extension().is_some_and(|it| it == "rs")) {
        let stem = path.strip_prefix(&root).unwrap().with_extension("");
        let parts: Vec<&str> = stem.iter().map(|part| part.to_str().unwrap()).collect();
        if parts.contains(&"tests") {
            continue;
        }
        let layer = layer_of(parts[0]).unwrap_or_else(|| panic!("{} has no layer", path.display()));
        let path_to_root = "super::".repeat(parts.len());
        let text = std::fs::read_to_string(path).unwrap().replace(&path_to_root, "crate::experiment::");
        for rest in text.split("crate::experiment::").skip(1) {
            let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
            // A unit test module imports its parent with `super::*`.
            if !rest.starts_with('*') && name != parts[0] {
                let is_lower = layer_of(name).is_some_and(|used| used < layer);
                assert!(is_lower, "{} may not use `{name}`", path.display());
            }
        }
    }
}

#[test]
fn only_the_simulator_enables_seeded_handshakes() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for (name, _) in CRATE_DEPENDENCIES {
        let manifest = match *name {
            "chinwag" => root.join("Cargo.toml"),
            folder => root.join("crates").join(folder).join("Cargo.toml"),
        };
        let text = std::fs::read_to_string(manifest).expect("every crate has a manifest");
        let turns_on = text.contains("\"pinned\"");
        assert_eq!(turns_on, *name == "sim", "{name}");
    }
}

/// Cargo unifies features, so the insecure handshakes are compiled into the full program, which also runs real nodes.
#[test]
fn only_the_simulated_testbed_refers_to_seeded_handshakes() {
    let sources = ["src", "crates"].into_iter().flat_map(sources);
    let users = sources.filter(|(_, code)| code.contains("pinned::")).map(|(path, _)| path);
    assert_eq!(Vec::from_iter(users), ["crates/sim/src/clients.rs", "crates/sim/src/testbed.rs"]);
}
