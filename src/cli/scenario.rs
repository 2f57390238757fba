//! Which scenario a command plays: one of a file, or one of those that are shipped, so that the binary has them wherever it is
//! run.

use std::io;
use std::path::Path;

use chinwag_fuzz_net::{Scenario, ScenarioLoadError};
use chinwag_node::membership::Preset;
use chinwag_observer::lab::ClusterShape;

use super::experiment::ExperimentCommandError;

/// Every scenario in `scenarios/`, by the name of its file.
const BUILT_IN: [(&str, &str); 14] = [
    ("calm", include_str!("../../scenarios/calm.toml")),
    ("churn", include_str!("../../scenarios/churn.toml")),
    ("disk-faults", include_str!("../../scenarios/disk-faults.toml")),
    ("disk-outage", include_str!("../../scenarios/disk-outage.toml")),
    ("halves", include_str!("../../scenarios/halves.toml")),
    ("nemesis", include_str!("../../scenarios/nemesis.toml")),
    ("one-way", include_str!("../../scenarios/one-way.toml")),
    ("quickstart", include_str!("../../scenarios/quickstart.toml")),
    ("quiet", include_str!("../../scenarios/quiet.toml")),
    ("registers", include_str!("../../scenarios/registers.toml")),
    ("rolling-restart", include_str!("../../scenarios/rolling-restart.toml")),
    ("sessions", include_str!("../../scenarios/sessions.toml")),
    ("slow-replica", include_str!("../../scenarios/slow-replica.toml")),
    ("storm", include_str!("../../scenarios/storm.toml")),
];

/// Reads a scenario. A file goes before a shipped one of the same name.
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

/// Whether this is meant for a scenario, where a history could be given as well.
pub(crate) fn is_scenario(path_or_name: &Path) -> bool {
    let is_built_in = || BUILT_IN.iter().any(|(name, _)| Path::new(name) == path_or_name);
    path_or_name.extension().is_some_and(|extension| extension == "toml")
        || (is_built_in() && !path_or_name.exists())
}

/// The names of those that are shipped, for errors.
pub(crate) fn built_in_names() -> String {
    BUILT_IN.map(|(name, _)| name).join(", ")
}

/// The cluster that plays it: of as many members as were asked for, else as it wants, else the preset.
pub(crate) fn topology(scenario: &Scenario, members: Option<u16>) -> ClusterShape {
    members.or_else(|| scenario.members()).map_or(ClusterShape::Preset(Preset::FourNode), ClusterShape::Nodes)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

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
    fn unknown_scenario_error_lists_built_in_names() {
        let error = load(Path::new("quickstrat")).unwrap_err().to_string();
        assert!(error.contains("quickstrat") && error.contains("quickstart, quiet"), "{error}");
    }
}
