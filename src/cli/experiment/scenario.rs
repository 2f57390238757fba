//! Loads a command's scenario from a file or from the built-in set. The built-in scenarios are embedded in
//! the binary, so they are available wherever it runs.

use std::io;
use std::path::Path;

use chinwag_fuzz_net::{Scenario, ScenarioLoadError};
use chinwag_node::membership::Preset;
use chinwag_observer::lab::ClusterShape;

use super::ExperimentCommandError;

/// Every scenario in `scenarios/`, by file stem.
const BUILT_IN: [(&str, &str); 14] = [
    ("calm", include_str!("../../../scenarios/calm.toml")),
    ("churn", include_str!("../../../scenarios/churn.toml")),
    ("disk-faults", include_str!("../../../scenarios/disk-faults.toml")),
    ("disk-outage", include_str!("../../../scenarios/disk-outage.toml")),
    ("halves", include_str!("../../../scenarios/halves.toml")),
    ("nemesis", include_str!("../../../scenarios/nemesis.toml")),
    ("one-way", include_str!("../../../scenarios/one-way.toml")),
    ("quickstart", include_str!("../../../scenarios/quickstart.toml")),
    ("quiet", include_str!("../../../scenarios/quiet.toml")),
    ("registers", include_str!("../../../scenarios/registers.toml")),
    ("rolling-restart", include_str!("../../../scenarios/rolling-restart.toml")),
    ("sessions", include_str!("../../../scenarios/sessions.toml")),
    ("slow-replica", include_str!("../../../scenarios/slow-replica.toml")),
    ("storm", include_str!("../../../scenarios/storm.toml")),
];

/// Loads a scenario. A file takes precedence over a built-in scenario of the same name.
pub(crate) fn load(path_or_name: &Path) -> Result<Scenario, ExperimentCommandError> {
    match Scenario::load(path_or_name) {
        Err(ScenarioLoadError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            let built_in = BUILT_IN.iter().find(|(name, _)| Path::new(name) == path_or_name);
            let (_, text) =
                built_in.ok_or_else(|| ExperimentCommandError::NoScenario(path_or_name.to_owned()))?;
            Ok(Scenario::parse(text)?)
        }
        read => Ok(read?),
    }
}

/// Whether `path_or_name` names a scenario, for arguments that also accept a history.
pub(crate) fn is_scenario(path_or_name: &Path) -> bool {
    let is_built_in = || BUILT_IN.iter().any(|(name, _)| Path::new(name) == path_or_name);
    path_or_name.extension().is_some_and(|extension| extension == "toml")
        || (is_built_in() && !path_or_name.exists())
}

/// Returns the names of the built-in scenarios, for help texts and error messages.
pub(crate) fn built_in_names() -> String {
    BUILT_IN.map(|(name, _)| name).join(", ")
}

/// Returns the cluster to run a scenario on: `members` nodes if given, otherwise the scenario's own node
/// count, otherwise the four-node preset.
pub(crate) fn topology(scenario: &Scenario, members: Option<u16>) -> ClusterShape {
    members.or_else(|| scenario.members()).map_or(ClusterShape::Preset(Preset::FourNode), ClusterShape::Nodes)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_scenario_is_built_in_and_fits_its_cluster() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
        let files = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
        let mut names: Vec<PathBuf> = files
            .filter(|path| path.extension().is_some_and(|extension| extension == "toml"))
            .map(|path| path.file_stem().unwrap().into())
            .collect();
        names.sort_unstable();
        assert_eq!(names, BUILT_IN.map(|(name, _)| PathBuf::from(name)));
        for name in names {
            let scenario = load(&name).unwrap();
            let members = topology(&scenario, None).names();
            scenario.check_nodes(members.iter().map(|it| it.as_str())).unwrap();
        }
    }

    #[test]
    fn help_of_observe_lists_every_built_in_scenario() {
        let cli = Cli::command();
        let observe = cli.find_subcommand("observe").unwrap();
        let help = observe.get_positionals().next().unwrap().get_help().unwrap().to_string();
        assert!(BUILT_IN.iter().all(|(name, _)| help.contains(name)), "{help}");
    }

    #[test]
    fn unknown_scenario_error_lists_built_in_names() {
        let error = load(Path::new("quickstrat")).unwrap_err().to_string();
        assert!(error.contains("quickstrat") && error.contains("quickstart, quiet"), "{error}");
    }
}
