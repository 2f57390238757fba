//! Which scenario a command plays: one of a file, or one of those that are shipped, so that the binary has them wherever it is
//! run.

use std::io;
use std::path::Path;

use chinwag_fuzz_net::{Scenario, ScenarioLoadError};
use chinwag_node::membership::Preset;
use chinwag_observer::lab::ClusterShape;

use super::experiment::LabError;

/// Every scenario in `scenarios/`, by the name of its file.
const SHIPPED: [(&str, &str); 14] = [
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
pub(crate) fn load(given: &Path) -> Result<Scenario, LabError> {
    match Scenario::load(given) {
        Err(ScenarioLoadError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            let shipped = SHIPPED.iter().find(|(name, _)| Path::new(name) == given);
            let (_, text) = shipped.ok_or_else(|| LabError::NoScenario(given.to_owned()))?;
            Ok(Scenario::parse(text)?)
        }
        read => Ok(read?),
    }
}

/// Whether this is meant for a scenario, where a history could be given as well.
pub(crate) fn is_meant(given: &Path) -> bool {
    let is_shipped = || SHIPPED.iter().any(|(name, _)| Path::new(name) == given);
    given.extension().is_some_and(|it| it == "toml") || (is_shipped() && !given.exists())
}

/// The names of those that are shipped, for errors.
pub(crate) fn shipped() -> String {
    SHIPPED.map(|(name, _)| name).join(", ")
}

/// The cluster that plays it: of as many members as were asked for, else as it wants, else the preset.
pub(crate) fn shape(scenario: &Scenario, members: Option<u16>) -> ClusterShape {
    members.or_else(|| scenario.members()).map_or(ClusterShape::Preset(Preset::FourNode), ClusterShape::Nodes)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn every_scenario_is_shipped_and_fits_the_cluster_that_plays_it() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
        let files = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
        let mut names: Vec<PathBuf> = files
            .filter(|path| path.extension().is_some_and(|it| it == "toml"))
            .map(|path| path.file_stem().unwrap().into())
            .collect();
        names.sort_unstable();
        assert_eq!(names, SHIPPED.map(|(name, _)| PathBuf::from(name)));
        for name in names {
            let scenario = load(&name).unwrap();
            let members = shape(&scenario, None).names();
            scenario.check_nodes(members.iter().map(|it| it.as_str())).unwrap();
        }
    }

    #[test]
    fn what_is_neither_is_told_what_there_is() {
        let error = load(Path::new("quickstrat")).unwrap_err().to_string();
        assert!(error.contains("quickstrat") && error.contains("quickstart, quiet"), "{error}");
    }
}
