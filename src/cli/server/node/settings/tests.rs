//! Tests of a node's settings.

use chinwag_observer::spec::ExperimentFile;

use super::*;
use crate::cli::failure::Diagnostic;

fn settings(toml: &str) -> NodeSettings {
    toml::from_str(toml).unwrap()
}

#[test]
fn flags_override_config_file() {
    let file = settings("name = \"a\"\nn = 5\nread_repair = \"blocking\"\nseed_node = [\"127.0.0.1:1\"]");
    let flags = NodeSettings { name: Some("b".to_owned()), ..NodeSettings::default() };
    let merged = flags.with_fallback(file);
    let config = merged.config().unwrap();
    assert_eq!(
        (config.name.as_str(), config.parameters.initial_n.get(), config.repair.read_repair),
        ("b", 5, ReadRepair::Blocking)
    );
    assert_eq!(merged.seed_node, ["127.0.0.1:1"]);
}

#[tokio::test]
async fn advertised_port_defaults_to_the_listening_port() {
    let settings = settings("name = 'a'\nlisten = '0.0.0.0:7002'\nadvertise = '192.0.2.1'");
    let mut config = settings.config().unwrap();
    settings.resolve_addresses(&mut config, tempfile::tempdir().unwrap().path()).await.unwrap();
    assert_eq!(config.advertise, "192.0.2.1:7002".parse().ok());
}

#[test]
fn every_flag_has_an_environment_variable() {
    for flag in
        <super::super::NodeCommand as clap::Args>::augment_args(clap::Command::new("node")).get_arguments()
    {
        assert_eq!(
            flag.get_env().unwrap(),
            &*format!("CHINWAG_{}", flag.get_long().unwrap().to_uppercase().replace('-', "_"))
        );
    }
}

#[test]
fn unknown_setting_is_rejected_with_line_number() {
    let error = toml::from_str::<NodeSettings>("name = \"a\"\nsede = []").unwrap_err().to_string();
    assert!(error.contains("line 2") && error.contains("sede"), "{error}");
}

#[test]
fn every_documented_key_is_accepted() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/settings.md");
    let page = std::fs::read_to_string(page).unwrap();
    for (heading, table) in [("Node settings", ""), ("Bucket settings", "buckets.carts.")] {
        let section = page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
        let keys = section.lines().filter_map(|line| line.strip_prefix("- **`")?.strip_suffix("`**\\"));
        assert!(keys.clone().count() > 10, "{heading}");
        for key in keys {
            // No setting is a float, so a known key fails because of its value.
            let error = match toml::from_str::<NodeSettings>(&format!("{table}{key} = 0.5")) {
                Ok(file) => buckets::parse_buckets(&file.buckets, None).unwrap_err().to_string(),
                Err(error) => error.to_string(),
            };
            assert!(!error.contains("unknown field"), "{error}");
        }
    }
}

#[test]
fn experiment_and_node_accept_the_same_words() {
    let of_node =
        "n = 3\nkind = 'lww'\nread_repair = 'blocking'\nhinted_handoff = 'off'\nanti_entropy = '5s'";
    let of_bucket = "read_fanout = 'nearest'\nspeculative_retry = '5ms'\nmax_staleness = '1s'";
    settings(&format!("name = 'a'\n{of_node}\n[buckets.default]\n{of_bucket}")).config().unwrap();
    let experiment = ExperimentFile::parse("x.toml", format!("[replication]\n{of_node}\n{of_bucket}"));
    experiment.unwrap().resolve(&[]).unwrap();
}

#[test]
fn a_preset_fixes_the_ring() {
    let error = settings("name = \"replica0\"\npreset = \"four-node\"\nn = 2").config().unwrap_err();
    assert_eq!(error.to_string(), "--n conflicts with --preset, because the preset determines this setting");
    let error = settings("name = \"a\"\npreset = \"four-node\"").config().unwrap_err();
    assert!(error.to_string().contains("replica0"), "{error}");
}

#[test]
fn node_without_listen_flag_reuses_previous_addresses() {
    let before = PersistedAddresses {
        listen: "0.0.0.0:7002".parse().ok(),
        advertise: "192.0.2.10:7002".parse().ok(),
        ..PersistedAddresses::default()
    };
    let mut node_settings = settings("name = \"b\"\ngossip_listen = \"0.0.0.0:7102\"");
    node_settings.reuse_addresses(PersistedAddresses::default());
    assert_eq!(
        node_settings.config().unwrap().listen,
        "127.0.0.1:7001".parse().unwrap(),
        "a new directory knows none"
    );
    node_settings.reuse_addresses(before.clone());
    let config = node_settings.config().unwrap();
    assert_eq!((Some(config.listen), node_settings.advertise), (before.listen, before.advertise));
    assert_eq!(config.gossip_listen, "0.0.0.0:7102".parse().ok(), "a flag takes precedence");
}

#[test]
fn times_need_a_unit() {
    for text in ["anti_entropy = \"5\"", "durability = \"now\""] {
        let settings = settings(&format!("name = \"a\"\n{text}"));
        let error = settings.config().and_then(|_| settings.durability()).unwrap_err();
        assert!(error.hint().unwrap().contains("e.g. 5s"), "{error}");
    }
}
