//! Loads a command's experiment from a file or from the built-in set. The built-in experiments are embedded in
//! the binary, so they are available wherever it runs.

use std::io;
use std::path::{Path, PathBuf};

use chinwag_observer::spec::ExperimentFile;
use chinwag_text::input;

use crate::cli::failure::{CliError, Diagnostic};

/// Every scenario in `scenarios/`, by file stem.
const BUILT_IN: [(&str, &str); 23] = [
    ("bounded-staleness", include_str!("../../../../scenarios/bounded-staleness.toml")),
    ("calm", include_str!("../../../../scenarios/calm.toml")),
    ("churn", include_str!("../../../../scenarios/churn.toml")),
    ("clock-skew", include_str!("../../../../scenarios/clock-skew.toml")),
    ("data-types", include_str!("../../../../scenarios/data-types.toml")),
    ("demo", include_str!("../../../../scenarios/demo.toml")),
    ("disk-faults", include_str!("../../../../scenarios/disk-faults.toml")),
    ("disk-outage", include_str!("../../../../scenarios/disk-outage.toml")),
    ("five-regions", include_str!("../../../../scenarios/five-regions.toml")),
    ("growth", include_str!("../../../../scenarios/growth.toml")),
    ("halves", include_str!("../../../../scenarios/halves.toml")),
    ("lost-disk", include_str!("../../../../scenarios/lost-disk.toml")),
    ("nemesis", include_str!("../../../../scenarios/nemesis.toml")),
    ("one-way", include_str!("../../../../scenarios/one-way.toml")),
    ("outage", include_str!("../../../../scenarios/outage.toml")),
    ("quickstart", include_str!("../../../../scenarios/quickstart.toml")),
    ("quiet", include_str!("../../../../scenarios/quiet.toml")),
    ("registers", include_str!("../../../../scenarios/registers.toml")),
    ("rolling-restart", include_str!("../../../../scenarios/rolling-restart.toml")),
    ("sessions", include_str!("../../../../scenarios/sessions.toml")),
    ("slow-replica", include_str!("../../../../scenarios/slow-replica.toml")),
    ("storm", include_str!("../../../../scenarios/storm.toml")),
    ("three-regions", include_str!("../../../../scenarios/three-regions.toml")),
];

/// Every sweep in `scenarios/sweeps/`, by file stem.
const BUILT_IN_SWEEPS: [(&str, &str); 6] = [
    ("bounds", include_str!("../../../../scenarios/sweeps/bounds.toml")),
    ("clustered-keys", include_str!("../../../../scenarios/sweeps/clustered-keys.toml")),
    ("regions", include_str!("../../../../scenarios/sweeps/regions.toml")),
    ("replication", include_str!("../../../../scenarios/sweeps/replication.toml")),
    ("routing", include_str!("../../../../scenarios/sweeps/routing.toml")),
    ("staleness", include_str!("../../../../scenarios/sweeps/staleness.toml")),
];

fn built_in() -> impl Iterator<Item = (&'static str, &'static str)> {
    BUILT_IN.into_iter().chain(BUILT_IN_SWEEPS)
}

/// The experiment file cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {source}", path.display())]
struct ReadExperimentError {
    path: PathBuf,
    source: io::Error,
}

impl Diagnostic for ReadExperimentError {
    fn hint(&self) -> Option<String> {
        Some(format!("give a TOML file, or one of the built-in experiments: {}", built_in_names()))
    }
}

/// Loads an experiment. A file takes precedence over a built-in experiment of the same name.
pub(crate) fn load(path_or_name: &Path) -> Result<ExperimentFile, CliError> {
    let text = match built_in().find(|(name, _)| Path::new(name) == path_or_name) {
        Some((_, text)) if !path_or_name.is_file() => text.to_owned(),
        _ => input::SETTINGS
            .read_text(path_or_name)
            .map_err(|source| ReadExperimentError { path: path_or_name.to_owned(), source })?,
    };
    Ok(ExperimentFile::parse(path_or_name, text)?)
}

/// Whether `path_or_name` names a scenario, for arguments that also accept a history.
pub(crate) fn is_scenario(path_or_name: &Path) -> bool {
    let is_built_in = || built_in().any(|(name, _)| Path::new(name) == path_or_name);
    path_or_name.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
        || (is_built_in() && !path_or_name.exists())
}

/// Returns the names of the built-in scenarios, for help texts and error messages.
pub(crate) fn built_in_names() -> String {
    built_in().map(|(name, _)| name).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::syntax;

    #[test]
    fn every_scenario_is_built_in_and_fits_its_cluster() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
        let files = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
        let mut names: Vec<PathBuf> = files
            .filter(|path| path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml")))
            .map(|path| path.file_stem().unwrap().into())
            .collect();
        names.sort_unstable();
        assert_eq!(names, BUILT_IN.map(|(name, _)| PathBuf::from(name)));
        for name in names {
            load(&name).unwrap().resolve(&[]).unwrap();
        }
    }

    #[test]
    fn built_in_sweeps_are_valid() {
        let slice =
            ["r", "write_consistency"].map(|path| chinwag_observer::spec::Override::new("test", path, 1));
        let size = |(name, _)| load(Path::new(name)).unwrap().grid(&slice).unwrap().points.len();
        assert_eq!(BUILT_IN_SWEEPS.map(size), [8, 4, 3, 40, 4, 135]);
    }

    #[test]
    fn help_of_run_lists_every_built_in_scenario() {
        let cli = syntax::documented();
        let run = cli.find_subcommand("experiment").unwrap().find_subcommand("run").unwrap();
        let help = run.get_positionals().next().unwrap().get_long_help().unwrap().to_string();
        assert!(BUILT_IN.iter().all(|(name, _)| help.contains(name)), "{help}");
    }

    #[test]
    fn unknown_scenario_error_lists_built_in_names() {
        let error = load(Path::new("quickstrat")).unwrap_err();
        assert!(
            error.to_string().contains("quickstrat") && error.hint().unwrap().contains("quickstart, quiet"),
            "{error}"
        );
    }
}
